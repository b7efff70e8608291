-- Renewing plain leases. The client first renews the rows that are not locked. For the others, it calls again with
-- `may_wait`, and passes the keys through `await_leases`.

-- Renews leases. The outcomes are `held`, `lost` and `locked`. An expired lease is `lost` even if no other client has
-- taken the lock. The commit is durable, because the holder relies on the new deadline.
CREATE OR REPLACE FUNCTION lock_runtime.renew_all(keys text[], tokens text[], ttls_ms bigint[], may_wait boolean)
RETURNS TABLE (claimant text, outcome text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
  PERFORM lock_runtime.authorize(), lock_runtime.commit_durably();
  IF may_wait THEN
    PERFORM lock_runtime.lock_lease(key, true) FROM unnest(keys) AS key ORDER BY key COLLATE "C";
  END IF;
  RETURN QUERY
  WITH renewed AS (
    UPDATE lock_runtime.lease SET expires_at = clock_timestamp() + batch.ttl_ms * interval '1 ms'
    FROM unnest(keys, tokens, ttls_ms) AS batch (key, token, ttl_ms), LATERAL (
      SELECT ctid FROM lock_runtime.lease
      -- `IS NOT DISTINCT FROM` cannot use an index, so the planner has to take the one on tokens. While an old snapshot
      -- exists, the index on keys has an entry for each earlier holder of the lock.
      WHERE token = batch.token AND key IS NOT DISTINCT FROM batch.key
        AND NOT is_released AND expires_at > clock_timestamp()
      FOR NO KEY UPDATE SKIP LOCKED
    ) AS held
    WHERE lease.ctid = held.ctid
    RETURNING lease.token
  )
  SELECT token, 'held' FROM renewed
  UNION ALL
  -- A lease that was not renewed but still lasts was skipped because of a row lock, and is not lost.
  SELECT token, coalesce((
    SELECT 'locked' FROM lock_runtime.lease
    WHERE token = rest.token AND NOT is_released AND expires_at > clock_timestamp()
  ), 'lost')
  FROM (SELECT unnest(tokens) EXCEPT SELECT token FROM renewed) AS rest (token);
END
$$;

-- Locks as many rows of leases as it can within `wait_ms`. When many clients ask for a key at once, a renewal has to
-- outwait their batches, and `lock_lease` gives up too early for that.
--
-- It returns the keys unchanged. As an argument of `renew_all` or `renew_members`, it thus runs before that function,
-- in the same statement.
CREATE OR REPLACE FUNCTION lock_runtime.await_leases(keys text[], wait_ms bigint) RETURNS text[]
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
SET lock_timeout = '200ms' AS $$
DECLARE
  wanted text;
  left_ms bigint;
BEGIN
  PERFORM lock_runtime.authorize();
  FOR wanted IN SELECT DISTINCT key COLLATE "C" FROM unnest(keys) AS key ORDER BY 1 LOOP
    left_ms := wait_ms - extract(epoch FROM clock_timestamp() - statement_timestamp()) * 1000;
    -- A `lock_timeout` of 0 would mean no limit.
    EXIT WHEN left_ms <= 0;
    CONTINUE WHEN (lock_runtime.lock_lease(wanted, false)).key IS NOT NULL;
    BEGIN
      PERFORM set_config('lock_timeout', left_ms::text, true);
      PERFORM FROM lock_runtime.lease WHERE key = wanted FOR NO KEY UPDATE;
    EXCEPTION WHEN lock_not_available THEN
      EXIT;
    END;
  END LOOP;
  RETURN keys;
END
$$;
