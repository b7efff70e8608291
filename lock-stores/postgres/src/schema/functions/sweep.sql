-- Deleting expired rows. Exclusion does not depend on it, because every function checks the deadlines itself. It keeps
-- the tables from growing with keys that are never used again. Each call does a bounded amount of work, because lock
-- requests wait behind it on the same connection.

-- Goes through a thousand leases from `first_key` on, and deletes the expired ones with their queues. Returns the key
-- at which to go on, or null at the end. A lease with a live waiter stays: without the row, a new request would pass
-- the queue.
CREATE OR REPLACE FUNCTION lock_runtime.sweep(first_key text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
SET lock_timeout = '25ms' AS $$
DECLARE
  page tid[] := ARRAY(SELECT ctid FROM lock_runtime.lease WHERE key >= first_key ORDER BY key LIMIT 1000);
  next_key text := (SELECT key FROM lock_runtime.lease WHERE key >= first_key ORDER BY key OFFSET 1000 LIMIT 1);
  expired tid[];
BEGIN
  PERFORM lock_runtime.authorize();
  SET LOCAL synchronous_commit = off;
  -- Locking and deleting are two statements for the same reason as in `release_all`. `SKIP LOCKED` also spares the
  -- leases that a transaction keeps.
  expired := ARRAY(
    SELECT ctid FROM lock_runtime.lease WHERE ctid = ANY (page) AND expires_at <= clock_timestamp()
    FOR UPDATE SKIP LOCKED
  );
  WITH deleted AS (
    DELETE FROM lock_runtime.lease
    WHERE ctid = ANY (expired) AND (
      SELECT true FROM lock_runtime.waiter WHERE key = lease.key AND alive_until >= clock_timestamp() LIMIT 1
    ) IS NULL
    RETURNING key
  )
  DELETE FROM lock_runtime.waiter WHERE key = ANY (ARRAY(SELECT key FROM deleted));
  RETURN next_key;
END
$$;

-- Deletes up to a thousand expired members and a thousand expired records, and returns whether there may be more. It
-- allows sequential scans, because no index of `member` begins with `expires_at`.
CREATE OR REPLACE FUNCTION lock_runtime.purge() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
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
  WITH deleted AS (DELETE FROM lock_runtime.done WHERE ctid = ANY (records) RETURNING key)
  DELETE FROM lock_runtime.done_value WHERE key = ANY (ARRAY(SELECT key FROM deleted));
  RETURN 1000 IN (cardinality(members), cardinality(records));
END
$$;
