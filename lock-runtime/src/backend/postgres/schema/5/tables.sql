-- Version 5: groups of holders, and records of work that is done.

-- The script of version 3 resets the version, so the tables may exist and be in use.
IF to_regclass('lock_runtime.member') IS NULL THEN
  -- The holders and waiters with a limit above one. The row of the lease guards them.
  CREATE TABLE lock_runtime.member (
    key text NOT NULL,
    token text PRIMARY KEY,
    permits integer, -- null: shared
    group_token text, -- null: it waits
    expires_at timestamptz NOT NULL
  );
  CREATE INDEX ON lock_runtime.member (group_token, expires_at);
  CREATE INDEX ON lock_runtime.member (group_token, permits) WHERE permits IS NOT NULL;

  -- The records of `once`.
  CREATE TABLE lock_runtime.done (
    key text PRIMARY KEY,
    expires_at timestamptz NOT NULL
  );
  CREATE INDEX ON lock_runtime.done (expires_at);

  CREATE SEQUENCE lock_runtime.flush_mark;

  EXECUTE format(
    'ALTER TABLE lock_runtime.member OWNER TO %1$s; ALTER TABLE lock_runtime.done OWNER TO %1$s;
     ALTER SEQUENCE lock_runtime.flush_mark OWNER TO %1$s',
    (SELECT proowner::regrole FROM pg_proc WHERE oid = to_regproc('lock_runtime.acquire_all'))
  );
END IF;

-- Deletes up to a thousand expired rows of each table, and returns whether there may be more.
CREATE OR REPLACE FUNCTION lock_runtime.purge() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_custom_plan SET lock_timeout = '25ms' AS $$
DECLARE
  moment timestamptz := clock_timestamp();
  members tid[];
  records tid[];
BEGIN
  PERFORM lock_runtime.authorize();
  SET LOCAL synchronous_commit = off;
  members := ARRAY(SELECT ctid FROM lock_runtime.member WHERE expires_at <= moment LIMIT 1000 FOR UPDATE SKIP LOCKED);
  records := ARRAY(
    SELECT ctid FROM lock_runtime.done WHERE expires_at <= moment ORDER BY expires_at LIMIT 1000 FOR UPDATE SKIP LOCKED
  );
  DELETE FROM lock_runtime.member WHERE ctid = ANY (members);
  DELETE FROM lock_runtime.done WHERE ctid = ANY (records);
  RETURN 1000 IN (cardinality(members), cardinality(records));
END
$$;
