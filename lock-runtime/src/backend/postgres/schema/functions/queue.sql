-- The queue of a lock: how the lock passes to the first waiter, and how a waiter leaves. Waiters join in `contend`. The
-- caller of these functions has locked the row of the lease.
--
-- A notification only makes a waiter poll at once. If it is lost, the waiter's next regular poll has the same result.

-- Hands a lock over to the first live waiter, and returns its token, or null if the queue is empty.
--
-- `claimant` is the waiter that is polling right now, if any. It counts as alive even if its poll is late. If it is the
-- first, the caller writes its lease, and it needs no notification.
CREATE OR REPLACE FUNCTION lock_runtime.hand_over(wanted text, claimant text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
  first lock_runtime.waiter;
BEGIN
  DELETE FROM lock_runtime.waiter
  WHERE key = wanted AND alive_until < clock_timestamp() AND token IS DISTINCT FROM claimant;
  DELETE FROM lock_runtime.waiter
  WHERE (key, place) = (SELECT key, place FROM lock_runtime.waiter WHERE key = wanted ORDER BY place LIMIT 1)
  RETURNING * INTO first;
  IF first.token IS NOT NULL AND first.token IS DISTINCT FROM claimant THEN
    -- The waiter gets two poll intervals to confirm with a request of its own, which brings the real ttl and the fence.
    -- If it has died, the lock is free after that time, and not after a whole ttl.
    UPDATE lock_runtime.lease
    SET token = first.token, fence = NULL, is_released = false,
        expires_at = clock_timestamp() + 2 * first.poll_ms * interval '1 ms'
    WHERE key = wanted;
    PERFORM pg_notify(first.channel, first.token);
  END IF;
  RETURN first.token;
END
$$;

-- Removes a waiter from its queue.
CREATE OR REPLACE FUNCTION lock_runtime.dequeue(wanted text, claimant text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
  seat bigint;
BEGIN
  DELETE FROM lock_runtime.waiter WHERE token = claimant RETURNING place INTO seat;
  IF FOUND THEN
    -- If the first waiter has left and the next one has `permits` or `shared`, the next one may be able to join the
    -- current holders. Without a notification, it would find out only at its next poll.
    PERFORM pg_notify(channel, token)
    FROM (
      SELECT * FROM lock_runtime.waiter WHERE key = wanted AND alive_until >= clock_timestamp() ORDER BY place LIMIT 1
    ) AS head
    WHERE place > seat AND (SELECT true FROM lock_runtime.member WHERE token = head.token);
  END IF;
END
$$;
