-- Creates or upgrades what `postgres://` needs in its database. It can run again at any time, also while locks are
-- held, and leaves a later version alone.
--
-- The functions run with the rights of their owner, so applications need no more than
-- GRANT USAGE ON SCHEMA lock_runtime TO app;
DO $migrations$
DECLARE
  installed integer := 0;
BEGIN
PERFORM pg_advisory_xact_lock(7523846123); -- one process at a time
PERFORM FROM pg_catalog.pg_proc LIMIT 1; -- opening a table refreshes the session's cache of the catalog

-- `IF NOT EXISTS` would need the right to create a schema even if it exists.
IF to_regnamespace('lock_runtime') IS NULL THEN
  CREATE SCHEMA lock_runtime;
END IF;
IF to_regprocedure('lock_runtime.version()') IS NOT NULL THEN
  installed := lock_runtime.version();
END IF;
