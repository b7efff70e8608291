-- For operators, who have a token but no `lockctl`. The client calls `release_all` itself.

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
