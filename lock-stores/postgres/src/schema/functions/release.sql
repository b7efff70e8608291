-- Releasing a plain lock. A waiter that gives up leaves its queue in the same way.

-- Releases locks, or leaves their queues. The arguments and outcomes are those of `leave`.
CREATE OR REPLACE FUNCTION lock_runtime.release_all(
  keys text[], tokens text[], may_wait boolean[], keeps_ms bigint[], are_evicted boolean[]
) RETURNS TABLE (claimant text, outcome text, keeper integer)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
SET lock_timeout = '200ms' AS $$
DECLARE
  locked tid[];
  freed text[];
  request record;
BEGIN
  PERFORM lock_runtime.authorize();
  -- A release need not wait for the disk. If a crash undoes it, the lease expires.
  SET LOCAL synchronous_commit = off;

  -- The common case: the leases without waiters are deleted together. That takes two statements, because a statement
  -- sees only what was committed when it began. A single one could miss a waiter that joined just before the row was
  -- locked, and that waiter would get no hand-over.
  locked := ARRAY(
    SELECT held.ctid FROM unnest(keys, tokens, keeps_ms) AS batch (key, token, keep_ms), LATERAL (
      SELECT ctid FROM lock_runtime.lease
      -- `IS NOT DISTINCT FROM` has the same reason as in `renew_all`.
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

  -- The leases that are left in `locked` have waiters. `leave` would lock and check each of them again, while the lock
  -- is idle. It still gets the rare ones whose waiters are all dead, or whose holder also has to leave the queue.
  IF cardinality(freed) < cardinality(locked) THEN
    FOR request IN
      SELECT key, token FROM lock_runtime.lease
      WHERE ctid = ANY (locked) AND (SELECT true FROM lock_runtime.waiter WHERE token = lease.token) IS NULL
    LOOP
      IF lock_runtime.hand_over(request.key, NULL) IS NOT NULL THEN
        claimant := request.token;
        freed := freed || claimant;
        RETURN NEXT;
      END IF;
    END LOOP;
  END IF;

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

-- Releases one lock, or leaves its queue.
--   keep_ms     for `min_hold`: the lock stays taken for this long
--   is_evicted  a forced release, which also ends such a time
-- Returns `held` or `lost`, for whether the token still held the lock. Returns `kept` if a transaction that has called
-- `hold` prevents the release, and `locked` if another transaction has locked the row.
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
  PERFORM lock_runtime.dequeue(wanted, claimant);
  IF held.token IS DISTINCT FROM claimant THEN
    RETURN 'lost';
  ELSIF held.is_released AND NOT is_evicted THEN
    -- A repeated release must not begin the time of `min_hold` again.
    RETURN 'held';
  ELSIF keep_ms IS NOT NULL THEN
    UPDATE lock_runtime.lease
    SET is_released = true, expires_at = clock_timestamp() + keep_ms * interval '1 ms'
    WHERE token = claimant;
    -- The lock may now be free earlier than the first waiter expects.
    PERFORM pg_notify(channel, token) FROM lock_runtime.waiter
    WHERE key = wanted AND alive_until >= clock_timestamp() ORDER BY place LIMIT 1;
  ELSE
    -- Changing the token or deleting the row would wait for a transaction that has called `hold`.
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
