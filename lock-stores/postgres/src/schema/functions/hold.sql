-- Transactions that rely on a lease. Applications call `hold` themselves, on their own connections.

-- Fails unless the token holds the lock. Until the caller's transaction has ended, no other client gets the lock, even
-- if the lease runs out.
CREATE OR REPLACE FUNCTION lock_runtime.hold(wanted text, claimant text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
  holds integer := coalesce(nullif(current_setting('lock_runtime.holds', true), ''), '0');
BEGIN
  PERFORM lock_runtime.authorize();
  -- This weakest row lock blocks a change of the token and the deletion of the row, but not a renewal.
  PERFORM FROM lock_runtime.lease
  WHERE key = wanted AND token = claimant AND NOT is_released AND expires_at > clock_timestamp()
  FOR KEY SHARE;
  IF NOT FOUND THEN
    RAISE EXCEPTION 'the lock % is no longer held', quote_literal(wanted) USING ERRCODE = 'LK001';
  END IF;
  -- `pg_locks` shows no row locks, so an advisory lock marks the transaction for `keeper`. Advisory locks fill a table
  -- of fixed size that the whole server shares, so a transaction marks only its first 16 locks.
  IF holds < 16 THEN
    PERFORM pg_try_advisory_xact_lock_shared(hashtextextended(claimant, 0)),
      set_config('lock_runtime.holds', (holds + 1)::text, true);
  END IF;
END
$$;

-- Returns the process id of a backend whose transaction `hold` has marked for a token, or null. `pg_locks` shows the 64
-- bits of an advisory lock in two columns.
CREATE OR REPLACE FUNCTION lock_runtime.keeper(claimant text) RETURNS integer
LANGUAGE sql AS $$
  SELECT min(pid) FROM pg_locks
  WHERE locktype = 'advisory' AND ((classid::bigint << 32) | objid::bigint) = hashtextextended(claimant, 0)
$$;
