-- The records of `once`, and the values of `replay`. These requests have no token, so the key stands in the column
-- `claimant`.

-- Returns a row for each key, with the time for which its record is still kept, or null if it has none.
CREATE OR REPLACE FUNCTION lock_runtime.read_records(keys text[])
RETURNS TABLE (claimant text, outcome text, left_ms bigint)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
SET lock_timeout = '200ms' AS $$
BEGIN
  RETURN QUERY
  SELECT wanted, 'read', (
    SELECT nullif(greatest(ceil(extract(epoch FROM expires_at - clock_timestamp()) * 1000), 0), 0)::bigint
    FROM lock_runtime.done WHERE key = wanted
  )
  FROM unnest(keys) AS wanted;
END
$$;

-- Writes records, or deletes those whose time is null. The commit is durable, or the work could run again after a
-- crash.
CREATE OR REPLACE FUNCTION lock_runtime.write_records(keys text[], keeps_ms bigint[])
RETURNS TABLE (claimant text, outcome text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
SET lock_timeout = '200ms' AS $$
DECLARE
  keep_ms bigint;
BEGIN
  PERFORM lock_runtime.authorize(), lock_runtime.commit_durably();
  outcome := 'written';
  -- In the order of the keys, so that two batches cannot deadlock. Of several requests for a key, the last counts.
  FOR claimant, keep_ms IN
    SELECT key, ms FROM unnest(keys, keeps_ms) WITH ORDINALITY AS batch (key, ms, arrival)
    ORDER BY key COLLATE "C", arrival
  LOOP
    IF keep_ms IS NULL THEN
      DELETE FROM lock_runtime.done WHERE key = claimant;
    ELSE
      INSERT INTO lock_runtime.done VALUES (claimant, clock_timestamp() + keep_ms * interval '1 ms')
      ON CONFLICT (key) DO UPDATE SET expires_at = excluded.expires_at;
    END IF;
    -- Only with the row of the record locked. Otherwise, this could delete the value of a record that another
    -- transaction has just committed.
    IF FOUND THEN
      DELETE FROM lock_runtime.done_value WHERE key = claimant;
    END IF;
    RETURN NEXT;
  END LOOP;
END
$$;

-- Reads records as `read_records` does, each with its value if it has one. Values are the application's data, so a role
-- that may only look at locks is refused. A key that is given several times has one row, because values are large.
CREATE OR REPLACE FUNCTION lock_runtime.read_values(keys text[])
RETURNS TABLE (claimant text, outcome text, left_ms bigint, result bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
SET lock_timeout = '200ms' AS $$
BEGIN
  PERFORM lock_runtime.authorize();
  -- One statement, so that the record and its value come from the same snapshot.
  RETURN QUERY
  SELECT wanted, 'read', kept.ms, (
    SELECT json FROM lock_runtime.done_value WHERE key = wanted AND expires_at = kept.expires_at AND kept.ms > 0
  )
  FROM (SELECT DISTINCT unnest(keys)) AS batch (wanted) LEFT JOIN LATERAL (
    SELECT expires_at, nullif(greatest(ceil(extract(epoch FROM expires_at - clock_timestamp()) * 1000), 0), 0)::bigint
    FROM lock_runtime.done WHERE key = wanted LIMIT 1
  ) AS kept (expires_at, ms) ON true;
END
$$;

-- Writes records as `write_records` does, each with its value.
CREATE OR REPLACE FUNCTION lock_runtime.write_values(keys text[], keeps_ms bigint[], results bytea[])
RETURNS TABLE (claimant text, outcome text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
SET lock_timeout = '200ms' AS $$
BEGIN
  -- This locks the records and deletes their old values, so the insert meets no other row.
  RETURN QUERY SELECT * FROM lock_runtime.write_records(keys, keeps_ms);
  INSERT INTO lock_runtime.done_value
  SELECT DISTINCT ON (wanted) wanted, (SELECT expires_at FROM lock_runtime.done WHERE key = wanted), result
  FROM unnest(keys, results) WITH ORDINALITY AS batch (wanted, result, arrival)
  ORDER BY wanted, arrival DESC;
END
$$;
