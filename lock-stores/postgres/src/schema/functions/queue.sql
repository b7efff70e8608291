-- The queue of a lock: how the lock passes to the first waiter, how far back a waiter is, and how it leaves. Waiters
-- join in `contend`. The caller of these functions has locked the row of the lease.
--
-- A notification only makes a waiter poll at once. If it is lost, the waiter's next regular poll has the same result,
-- as long as the hand-over still lasts.

-- Hands a lock over to the first live waiter, and returns its token, or null if the queue is empty.
--
-- `claimant` is the waiter that is polling right now, if any. It counts as alive even if its poll is late. If it is the
-- first, the caller writes its lease, and it needs no notification.
CREATE OR REPLACE FUNCTION lock_runtime.hand_over(wanted text, claimant text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
  first lock_runtime.waiter;
BEGIN
  SELECT * INTO first FROM lock_runtime.waiter
  WHERE key = wanted AND (alive_until >= clock_timestamp() OR token IS NOT DISTINCT FROM claimant)
  ORDER BY place LIMIT 1;
  IF NOT FOUND THEN
    DELETE FROM lock_runtime.waiter WHERE key = wanted;
    RETURN NULL;
  END IF;
  -- Dead waiters further back stay until the queue reaches them. To find them, each hand-over would read all of it.
  DELETE FROM lock_runtime.waiter WHERE key = wanted AND place <= first.place;
  IF first.token IS DISTINCT FROM claimant THEN
    -- The waiter gets two poll intervals, but at most its ttl, to confirm with a request of its own. That request
    -- brings the real ttl and the fence. If the waiter has died, the lock is usually free long before its ttl is over.
    UPDATE lock_runtime.lease
    SET token = first.token, fence = NULL, is_released = false,
        expires_at = clock_timestamp() + 2 * first.poll_ms * interval '1 ms'
    WHERE key = wanted;
    PERFORM pg_notify(first.channel, first.token);
  END IF;
  RETURN first.token;
END
$$;

-- Measures the queue ahead of a waiter, or the whole queue if `seat` is null.
--   waiters  how many of them are alive
--   rounds   how many times the lock has to change hands to serve them. A plain waiter needs a round of its own, while
--            25 waiters with `permits = 25` share one.
--
-- Each poll calls this, so it reads a bounded number of rows: the 512 nearest waiters, and the limits of 16 of them.
CREATE OR REPLACE FUNCTION lock_runtime.measure_queue(wanted text, seat bigint, OUT waiters integer, OUT rounds numeric)
LANGUAGE plpgsql AS $$
DECLARE
  moment timestamptz := clock_timestamp();
  ahead text[] := ARRAY(
    SELECT token FROM (
      SELECT token, alive_until FROM lock_runtime.waiter
      WHERE key = wanted AND place < coalesce(seat, 9223372036854775807) ORDER BY place DESC LIMIT 512
    ) AS nearest
    WHERE alive_until >= moment
  );
BEGIN
  waiters := cardinality(ahead);
  -- A round counts as full with 32 waiters. Otherwise, any number of `shared` ones would poll as often as the first.
  -- A plain waiter has no row in `member`.
  SELECT waiters * coalesce(avg(
    1.0 / coalesce((SELECT least(permits, 32) FROM lock_runtime.member WHERE token = ahead[sample]), 1)
  ), 0)
  INTO rounds FROM generate_series(1, waiters, 1 + (waiters - 1) / 16) AS sample;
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
