-- Creates or upgrades the schema `lock_runtime`, in which `postgres://` keeps its locks. The script can run at any
-- time, also while locks are held and older processes work. It does nothing if the database has this version or a later
-- one.
--
-- The functions run with the rights of their owner, so applications need no more than
--   GRANT USAGE ON SCHEMA lock_runtime TO app;
--
-- The script is one statement, so it takes effect as a whole or not at all. It adds the tables that the database lacks,
-- replaces all functions, and passes the existing owners and privileges on to what it has added.
DO $migrations$
DECLARE
  target constant integer := 7; -- the version that this script installs
  installed integer := 0;
  old_functions oid[];
  old_tables oid[];
BEGIN
-- The functions set `plan_cache_mode`. An older server would only report that it does not know that name.
IF current_setting('server_version_num')::integer < 120000 THEN
  RAISE feature_not_supported
  USING MESSAGE = 'locks need PostgreSQL 12 or later, and this server has ' || current_setting('server_version');
END IF;

-- Two scripts at once would fail on each other's changes. The script of every version takes this lock before any other,
-- so they cannot deadlock either.
PERFORM pg_advisory_xact_lock(7523846123);
-- Another process may have installed the schema while this one waited. Waiting for an advisory lock does not refresh
-- the session's cache of the catalog, but opening a table does.
PERFORM FROM pg_catalog.pg_proc LIMIT 1;

-- `IF NOT EXISTS` would need the right to create a schema even if it exists.
IF to_regnamespace('lock_runtime') IS NULL THEN
  CREATE SCHEMA lock_runtime;
END IF;
IF to_regprocedure('lock_runtime.version()') IS NOT NULL THEN
  installed := lock_runtime.version();
END IF;
-- During a rolling upgrade, an older process must not put its functions back.
IF installed >= target THEN
  RETURN;
END IF;

-- What exists now keeps its owner and its privileges. The end of the script sets those of everything else.
old_functions := ARRAY(SELECT oid FROM pg_proc WHERE pronamespace = to_regnamespace('lock_runtime'));
old_tables := ARRAY(SELECT oid FROM pg_class WHERE relnamespace = to_regnamespace('lock_runtime'));
