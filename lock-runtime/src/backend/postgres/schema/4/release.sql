
-- Releases a lock, or leaves its queue.
-- keep_ms     the lock is free in that many milliseconds
-- is_evicted  also ends such a time
-- Returns whether the token had `held` or `lost` the lock; or that it is `kept` by a transaction, or `locked`.
CREATE OR REPLACE FUNCTION lock_runtime.leave(
  wanted text, claimant text, keep_ms bigint, is_evicted boolean, may_wait boolean
) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
  held lock_runtime.lease := lock_runtime.lock_lease(wanted, may_wait);
BEGIN
  IF held.key IS NULL THEN
    IF EXISTS (SELECT FROM lock_runtime.lease WHERE key = wanted) THEN
      RETURN 'locked';
    END IF;
  END IF;
  DELETE FROM lock_runtime.waiter WHERE token = claimant;
  IF held.token IS DISTINCT FROM claimant THEN
    RETURN 'lost';
  ELSIF held.is_released AND NOT is_evicted THEN
    RETURN 'held'; -- a repeated release
  ELSIF keep_ms IS NOT NULL THEN
    UPDATE lock_runtime.lease
    SET is_released = true, expires_at = clock_timestamp() + keep_ms * interval '1 ms'
    WHERE token = claimant;
    -- It may be free earlier than the first waiter expects.
    PERFORM pg_notify(channel, token) FROM lock_runtime.waiter WHERE key = wanted ORDER BY place LIMIT 1;
  ELSE
    PERFORM FROM lock_runtime.lease WHERE token = claimant FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
      RETURN 'kept';
    ELSIF lock_runtime.hand_over(wanted, NULL) IS NULL THEN
      DELETE FROM lock_runtime.lease WHERE token = claimant;
    END IF;
  END IF;
  RETURN CASE WHEN held.expires_at > clock_timestamp() THEN 'held' ELSE 'lost' END;
END
$$;

-- Releases locks, or leaves their queues. Arguments and outcomes are those of `leave`.
CREATE OR REPLACE FUNCTION lock_runtime.release_all(
  keys text[], tokens text[], may_wait boolean[], keeps_ms bigint[], are_evicted boolean[]
) RETURNS TABLE (claimant text, outcome text, keeper integer)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
SET lock_timeout = '200ms' AS $$
DECLARE
  locked tid[];
  freed text[];
  request record;
BEGIN
  PERFORM lock_runtime.authorize();
  SET LOCAL synchronous_commit = off; -- if the server forgets this in a crash, the lock expires

  -- Two statements, so that the second one sees each waiter that joined before the row was locked.
  locked := ARRAY(
    SELECT held.ctid FROM unnest(keys, tokens, keeps_ms) AS batch (key, token, keep_ms), LATERAL (
      SELECT ctid FROM lock_runtime.lease
      WHERE token = batch.token AND key IS NOT DISTINCT FROM batch.key
        AND NOT is_released AND expires_at > clock_timestamp()
      FOR UPDATE SKIP LOCKED
    ) AS held
    WHERE keep_ms IS NULL
  );
  WITH deleted AS (
    DELETE FROM lock_runtime.lease
    WHERE ctid = ANY (locked) AND (SELECT true FROM lock_runtime.waiter WHERE key = lease.key LIMIT 1) IS NULL
    RETURNING token
  )
  SELECT ARRAY(SELECT token FROM deleted) INTO freed;
  outcome := 'held';
  FOREACH claimant IN ARRAY freed LOOP
    RETURN NEXT;
  END LOOP;

  IF cardinality(freed) < cardinality(tokens) THEN
    FOR request IN
      SELECT * FROM unnest(keys, tokens) WITH ORDINALITY AS batch (key, token, arrival)
      WHERE token <> ALL (freed) ORDER BY key COLLATE "C", arrival
    LOOP
      claimant := request.token;
      outcome := lock_runtime.leave(
        request.key, claimant, keeps_ms[request.arrival], are_evicted[request.arrival], may_wait[request.arrival]
      );
      keeper := CASE WHEN outcome = 'kept' THEN lock_runtime.keeper(claimant) END;
      RETURN NEXT;
    END LOOP;
  END IF;
END
$$;

-- Deletes the expired leases without live waiters among the next thousand keys, and their queues. Returns the key at
-- which to go on; null at the end.
CREATE OR REPLACE FUNCTION lock_runtime.sweep(first_key text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
SET lock_timeout = '25ms' AS $$
DECLARE
  page tid[] := ARRAY(SELECT ctid FROM lock_runtime.lease WHERE key >= first_key ORDER BY key LIMIT 1000);
  next_key text := (SELECT key FROM lock_runtime.lease WHERE key >= first_key ORDER BY key OFFSET 1000 LIMIT 1);
  expired tid[];
BEGIN
  PERFORM lock_runtime.authorize();
  SET LOCAL synchronous_commit = off;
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
