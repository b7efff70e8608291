
-- Removes a waiter. If it was the first, and the next one may be able to join the holders, that one is notified.
CREATE OR REPLACE FUNCTION lock_runtime.dequeue(wanted text, claimant text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
  seat bigint;
BEGIN
  DELETE FROM lock_runtime.waiter WHERE token = claimant RETURNING place INTO seat;
  IF FOUND THEN
    PERFORM pg_notify(channel, token)
    FROM (
      SELECT * FROM lock_runtime.waiter WHERE key = wanted AND alive_until >= clock_timestamp() ORDER BY place LIMIT 1
    ) AS head
    WHERE place > seat AND (SELECT true FROM lock_runtime.member WHERE token = head.token);
  END IF;
END
$$;

-- As in version 4, but with `dequeue`.
CREATE OR REPLACE FUNCTION lock_runtime.contend(
  wanted text, claimant text, ttl_ms bigint, interval_ms bigint, inbox text, may_lock boolean, may_wait boolean,
  OUT outcome text, OUT holder text, OUT free_in_ms bigint, OUT seat bigint, OUT poll_in_ms bigint
)
LANGUAGE plpgsql AS $$
DECLARE
  held lock_runtime.lease;
  is_kept boolean := false;
  rank bigint;
BEGIN
  -- A request that neither joins nor leaves the queue only has to read.
  IF interval_ms IS NULL THEN
    SELECT 'busy', token, extract(epoch FROM expires_at - clock_timestamp()) * 1000 INTO outcome, holder, free_in_ms
    FROM lock_runtime.lease
    WHERE key = wanted AND token <> claimant AND expires_at > clock_timestamp()
      AND NOT EXISTS (SELECT FROM lock_runtime.waiter WHERE token = claimant);
    IF FOUND THEN
      RETURN;
    END IF;
  END IF;

  IF may_lock THEN
    held := lock_runtime.lock_lease(wanted, may_wait);
  END IF;
  IF held.key IS NULL THEN
    outcome := 'locked';
    SELECT token, nullif(greatest(extract(epoch FROM expires_at - clock_timestamp()) * 1000, 0), 0)
    INTO holder, free_in_ms FROM lock_runtime.lease WHERE key = wanted;
    RETURN;
  END IF;

  IF held.expires_at <= clock_timestamp() THEN
    PERFORM FROM lock_runtime.lease WHERE token = held.token FOR UPDATE SKIP LOCKED;
    is_kept := NOT FOUND;
    IF NOT is_kept THEN
      IF lock_runtime.hand_over(wanted, claimant) <> claimant THEN
        SELECT * INTO held FROM lock_runtime.lease WHERE key = wanted;
      ELSE
        outcome := 'granted';
      END IF;
    END IF;
  ELSIF held.token = claimant AND NOT held.is_released THEN
    outcome := 'granted';
  END IF;
  IF outcome = 'granted' THEN
    UPDATE lock_runtime.lease
    SET token = claimant, fence = NULL, is_released = false, expires_at = clock_timestamp() + ttl_ms * interval '1 ms'
    WHERE token = held.token;
    RETURN;
  END IF;

  holder := held.token;
  free_in_ms := CASE WHEN NOT is_kept THEN extract(epoch FROM held.expires_at - clock_timestamp()) * 1000 END;
  IF interval_ms IS NULL THEN
    outcome := 'busy';
    PERFORM lock_runtime.dequeue(wanted, claimant);
    RETURN;
  END IF;

  outcome := 'queued';
  SELECT place INTO seat FROM lock_runtime.waiter WHERE token = claimant;
  SELECT count(*) INTO rank
  FROM (SELECT place FROM lock_runtime.waiter WHERE key = wanted ORDER BY place LIMIT 100) AS head
  WHERE seat IS NULL OR place < seat;
  -- The deeper the place, the slower, and only the first waiters poll when the lease or the transaction may end.
  poll_in_ms := least(interval_ms + 60 * rank, 5000);
  free_in_ms := CASE WHEN rank < 8 THEN coalesce(free_in_ms, 100) END;
  INSERT INTO lock_runtime.waiter (key, token, channel, poll_ms, alive_until)
  VALUES (wanted, claimant, inbox, poll_in_ms, clock_timestamp() + 3 * poll_in_ms * interval '1 ms')
  ON CONFLICT (token) DO UPDATE SET poll_ms = excluded.poll_ms, alive_until = excluded.alive_until
  RETURNING place INTO seat;
END
$$;

-- As in version 4, but with `dequeue`.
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
