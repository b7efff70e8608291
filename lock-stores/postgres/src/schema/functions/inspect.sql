-- Looking at locks. These functions change nothing, so they also serve read-only roles and standbys.

-- Returns the holder of a lock, the time left of its lease, and its fence. Returns no row for a free lock. If the lease
-- is over and a transaction keeps the lock, `left_ms` is null.
CREATE OR REPLACE FUNCTION lock_runtime.inspect(wanted text)
RETURNS TABLE (holder text, left_ms bigint, number bigint, keeper integer)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
SET lock_timeout = '25ms' AS $$
BEGIN
  SELECT token, ceil(extract(epoch FROM expires_at - clock_timestamp()) * 1000), fence INTO holder, left_ms, number
  FROM lock_runtime.lease WHERE key = wanted;
  IF left_ms > 0 THEN
    RETURN NEXT;
  ELSIF FOUND THEN
    left_ms := NULL;
    keeper := lock_runtime.keeper(holder);
    IF keeper IS NOT NULL THEN
      RETURN NEXT;
      RETURN;
    END IF;
    -- `hold` does not mark every transaction, and an unmarked one shows only in an attempt to lock the row. The
    -- exception undoes that attempt, and the commit has no reason to wait for the disk. A read-only transaction cannot
    -- make the attempt, and reports the lock as free.
    SET LOCAL synchronous_commit = off;
    BEGIN
      PERFORM FROM lock_runtime.lease WHERE token = holder FOR UPDATE;
      RAISE no_data_found;
    EXCEPTION
      WHEN lock_not_available THEN RETURN NEXT;
      WHEN no_data_found OR read_only_sql_transaction THEN RETURN;
    END;
  END IF;
END
$$;

-- Returns the members of the group that holds a lock.
CREATE OR REPLACE FUNCTION lock_runtime.members(wanted text)
RETURNS TABLE (holder text, left_ms bigint, permits integer)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
  SELECT token, ceil(extract(epoch FROM expires_at - clock_timestamp()) * 1000)::bigint, permits
  FROM lock_runtime.member
  WHERE group_token = (SELECT lock_runtime.group_of(lease) FROM lock_runtime.lease WHERE key = wanted)
    AND expires_at > clock_timestamp()
  ORDER BY expires_at
$$;

-- Returns the tokens of the live waiters for a lock, in order.
CREATE OR REPLACE FUNCTION lock_runtime.waiters(wanted text) RETURNS SETOF text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
  SELECT token FROM lock_runtime.waiter WHERE key = wanted AND alive_until >= clock_timestamp() ORDER BY place
$$;

-- Returns the keys of the locks that are held, or that a transaction may keep.
CREATE OR REPLACE FUNCTION lock_runtime.keys(prefix text) RETURNS SETOF text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
  free text[];
BEGIN
  -- As in `inspect`, an expired lease is free if its row can be locked, and the exception undoes the locks. A row whose
  -- `xmax` is 0 is locked by no transaction, and needs no attempt.
  SET LOCAL synchronous_commit = off;
  BEGIN
    free := ARRAY(
      SELECT key FROM lock_runtime.lease
      WHERE starts_with(key, prefix) AND expires_at <= statement_timestamp() AND xmax <> '0' FOR UPDATE SKIP LOCKED
    );
    RAISE no_data_found;
  EXCEPTION WHEN no_data_found OR read_only_sql_transaction THEN
    RETURN QUERY
    SELECT key FROM lock_runtime.lease
    WHERE starts_with(key, prefix) AND (expires_at > statement_timestamp() OR xmax <> '0')
    EXCEPT SELECT unnest(free);
  END;
END
$$;

-- Goes through the thousand records after the key `previous`, and returns those that begin with `prefix`, in order. The
-- last row is always the end of that page, with a null `left_ms` if it is not wanted, and the caller goes on from it.
-- The index cannot find a prefix, because in most collations the keys with a prefix do not stand together.
CREATE OR REPLACE FUNCTION lock_runtime.list_records(prefix text, previous text)
RETURNS TABLE (name text, left_ms bigint)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
  WITH page AS (
    SELECT key, expires_at, starts_with(key, prefix) AND expires_at > statement_timestamp() AS is_wanted
    FROM lock_runtime.done WHERE key > previous ORDER BY key LIMIT 1000
  )
  SELECT key, CASE WHEN is_wanted THEN ceil(extract(epoch FROM expires_at - statement_timestamp()) * 1000)::bigint END
  FROM page WHERE is_wanted OR key = (SELECT max(key) FROM page) ORDER BY key
$$;
