
-- Fails unless the token holds the lock. Until the transaction of the caller has ended, no other client gets
-- the lock, even if the lease runs out.
CREATE OR REPLACE FUNCTION lock_runtime.hold(wanted text, claimant text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  holds integer := coalesce(nullif(current_setting('lock_runtime.holds', true), ''), '0');
BEGIN
  PERFORM lock_runtime.authorize();
  PERFORM FROM lock_runtime.lease
  WHERE key = wanted AND token = claimant AND NOT is_released AND expires_at > clock_timestamp()
  FOR KEY SHARE;
  IF NOT FOUND THEN
    RAISE EXCEPTION 'the lock % is no longer held', quote_literal(wanted) USING ERRCODE = 'LK001';
  END IF;
  -- `pg_locks` shows no row locks, so an advisory lock marks the transaction. The server has room for few of them.
  IF holds < 16 THEN
    PERFORM pg_try_advisory_xact_lock_shared(hashtextextended(claimant, 0)),
      set_config('lock_runtime.holds', (holds + 1)::text, true);
  END IF;
END
$$;

-- Returns the process id of a backend whose transaction `hold` has marked for a token.
CREATE OR REPLACE FUNCTION lock_runtime.keeper(claimant text) RETURNS integer
LANGUAGE sql AS $$
  SELECT min(pid) FROM pg_locks
  WHERE locktype = 'advisory' AND ((classid::bigint << 32) | objid::bigint) = hashtextextended(claimant, 0)
$$;

-- Returns the holder of a lock, when its lease ends, and its fence. If the lease is over and a transaction keeps
-- the lock, `left_ms` is null.
CREATE OR REPLACE FUNCTION lock_runtime.inspect(wanted text)
RETURNS TABLE (holder text, left_ms bigint, number bigint, keeper integer)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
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
    -- Only an attempt to lock the row shows a transaction without a mark. The exception undoes it.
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

-- Returns the keys of the locks that are held, or that a transaction may keep.
CREATE OR REPLACE FUNCTION lock_runtime.keys(prefix text) RETURNS SETOF text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  free text[];
BEGIN
  -- As in `inspect`, for all expired rows that were ever locked.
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
