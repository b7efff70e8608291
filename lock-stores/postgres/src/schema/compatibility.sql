-- What only processes of version 3 call: a function for each single request. They stay, so that those processes keep
-- working during a rolling upgrade. Operators also use `release` to free a lock by hand.
--
-- `acquire`, `renew` and `release` pass their request on to the current functions, so old and new processes follow one
-- protocol. Version 3 does not know the outcome `locked`, so they wait for a locked row instead.

-- Takes a lock, or joins its queue.
CREATE OR REPLACE FUNCTION lock_runtime.acquire(
  wanted text, claimant text, ttl_ms bigint, is_fenced boolean, interval_ms bigint, inbox text,
  OUT granted boolean, OUT number bigint, OUT holder text, OUT free_in_ms bigint, OUT seat bigint,
  OUT poll_in_ms bigint
)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
  durability text := current_setting('synchronous_commit');
BEGIN
  LOOP
    -- Version 3 expects a time even while a transaction keeps the lock, and gets 100 ms.
    SELECT reply.outcome = 'granted', reply.number, reply.holder,
      coalesce(reply.free_in_ms, CASE WHEN reply.outcome = 'busy' THEN 100 END), reply.seat, reply.poll_in_ms
    INTO granted, number, holder, free_in_ms, seat, poll_in_ms
    FROM lock_runtime.acquire_all(
      ARRAY[wanted], ARRAY[claimant], '{f}', ARRAY[ttl_ms], ARRAY[is_fenced], ARRAY[interval_ms], inbox,
      current_setting('lock_timeout')
    ) AS reply
    WHERE reply.outcome <> 'locked';
    EXIT WHEN FOUND;
    -- `acquire_all` has granted nothing, and has made the commit asynchronous. The next round may grant the lock.
    PERFORM set_config('synchronous_commit', durability, true);
    PERFORM FROM lock_runtime.lease WHERE key = wanted FOR NO KEY UPDATE;
  END LOOP;
END
$$;

-- Renews leases, and returns the tokens that still held their locks.
CREATE OR REPLACE FUNCTION lock_runtime.renew(keys text[], tokens text[], ttls_ms bigint[]) RETURNS SETOF text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
  PERFORM FROM lock_runtime.lease WHERE token = ANY (tokens) ORDER BY key COLLATE "C" FOR NO KEY UPDATE;
  RETURN QUERY SELECT claimant FROM lock_runtime.renew_all(keys, tokens, ttls_ms, false) WHERE outcome = 'held';
END
$$;

-- Releases a lock, or leaves its queue. Returns whether the token held the lock, or null if a transaction keeps it.
CREATE OR REPLACE FUNCTION lock_runtime.release(
  wanted text, claimant text, keep_ms bigint, is_evicted boolean
) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
  PERFORM FROM lock_runtime.lease WHERE key = wanted FOR NO KEY UPDATE;
  RETURN (
    SELECT CASE outcome WHEN 'held' THEN true WHEN 'lost' THEN false END
    FROM lock_runtime.release_all(ARRAY[wanted], ARRAY[claimant], '{f}', ARRAY[keep_ms], ARRAY[is_evicted])
  );
END
$$;

-- Before version 3, `holder` returned other columns, which `CREATE OR REPLACE` cannot change.
IF installed < 3 THEN
  DROP FUNCTION IF EXISTS lock_runtime.holder(text);
END IF;

-- Returns the holder of a lock, the time left of its lease, and its fence if it has one.
CREATE OR REPLACE FUNCTION lock_runtime.holder(wanted text, OUT holder text, OUT left_ms bigint, OUT number bigint)
RETURNS SETOF record
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
  SELECT token, (extract(epoch FROM expires_at - clock_timestamp()) * 1000)::bigint, fence
  FROM lock_runtime.lease WHERE key = wanted AND expires_at > clock_timestamp()
$$;
