
-- Renews leases. The outcomes are `held`, `lost` and `locked`.
--
-- Here and in `release_all`, `IS NOT DISTINCT FROM` keeps the planner from the index on keys. While an old snapshot
-- exists, that index has an entry for each earlier holder of a lock.
CREATE OR REPLACE FUNCTION lock_runtime.renew_all(keys text[], tokens text[], ttls_ms bigint[], may_wait boolean)
RETURNS TABLE (claimant text, outcome text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan AS $$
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
      WHERE token = batch.token AND key IS NOT DISTINCT FROM batch.key
        AND NOT is_released AND expires_at > clock_timestamp()
      FOR NO KEY UPDATE SKIP LOCKED
    ) AS held
    WHERE lease.ctid = held.ctid
    RETURNING lease.token
  )
  SELECT token, 'held' FROM renewed
  UNION ALL
  SELECT token, coalesce((
    SELECT 'locked' FROM lock_runtime.lease
    WHERE token = rest.token AND NOT is_released AND expires_at > clock_timestamp()
  ), 'lost')
  FROM (SELECT unnest(tokens) EXCEPT SELECT token FROM renewed) AS rest (token);
END
$$;
