
-- Locks the rows of leases for a renewal, as far as it can in that time, and returns the keys. A renewal has to outwait
-- the batches of a rush on its key, for which `lock_lease` gives up too early.
CREATE OR REPLACE FUNCTION lock_runtime.await_leases(keys text[], wait_ms bigint) RETURNS text[]
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
SET lock_timeout = '200ms' AS $$
DECLARE
  wanted text;
  left_ms bigint;
BEGIN
  PERFORM lock_runtime.authorize();
  FOR wanted IN SELECT DISTINCT key COLLATE "C" FROM unnest(keys) AS key ORDER BY 1 LOOP
    left_ms := wait_ms - extract(epoch FROM clock_timestamp() - statement_timestamp()) * 1000;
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
