-- Taking a plain lock. Clients call `acquire_all`, both for the first request and for each poll of a waiter.

-- Takes locks, or joins their queues. The arguments and outcomes are those of `contend`.
--   are_fenced  whether a grant needs a fence, which is returned as `number`
--   patience    the `lock_timeout` for the waits that cannot be skipped: for a lease that another transaction has
--               inserted and not yet committed, and for a fence slot
CREATE OR REPLACE FUNCTION lock_runtime.acquire_all(
  keys text[], tokens text[], may_wait boolean[], ttls_ms bigint[], are_fenced boolean[], intervals_ms bigint[],
  inbox text, patience text
) RETURNS TABLE (
  claimant text, outcome text, number bigint, holder text, free_in_ms bigint, seat bigint, poll_in_ms bigint,
  keeper integer
)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
  granted text[];
  request record;
  reply record;
BEGIN
  PERFORM lock_runtime.authorize(), set_config('lock_timeout', patience, true);
  -- The common case: one statement takes all locks that have no row. Of several requests for a key, the first wins.
  WITH taken AS (
    INSERT INTO lock_runtime.lease (key, token, expires_at)
    SELECT key, token, clock_timestamp() + ttl_ms * interval '1 ms'
    FROM unnest(keys, tokens, ttls_ms) WITH ORDINALITY AS batch (key, token, ttl_ms, arrival)
    -- `ON CONFLICT` alone would wait for a transaction that has changed the row.
    WHERE (SELECT true FROM lock_runtime.lease WHERE lease.key = batch.key) IS NULL
    ORDER BY key COLLATE "C", arrival
    ON CONFLICT (key) DO NOTHING
    RETURNING token
  )
  SELECT ARRAY(SELECT token FROM taken) INTO granted;

  -- The other requests are served one by one. A batch with a grant keeps its rows locked until the commit has reached
  -- the disk, and the holder of a locked row cannot renew. So the requests that may be granted go first. After a grant,
  -- a request that could only queue behind a live holder (its `rival`) is sent back as `locked`, unless this batch has
  -- locked that row anyway.
  IF cardinality(granted) < cardinality(tokens) THEN
    FOR request IN
      SELECT batch.*, rival
      FROM unnest(keys, tokens) WITH ORDINALITY AS batch (key, token, arrival) LEFT JOIN LATERAL (
        SELECT token AS rival FROM lock_runtime.lease
        WHERE key = batch.key AND token <> batch.token AND expires_at > clock_timestamp() LIMIT 1
      ) AS held ON true
      WHERE token <> ALL (granted) ORDER BY rival IS NOT NULL, key COLLATE "C", arrival
    LOOP
      reply := lock_runtime.contend(
        request.key, request.token, ttls_ms[request.arrival], intervals_ms[request.arrival], inbox,
        request.rival IS NULL OR granted = '{}' OR request.rival = ANY (granted), may_wait[request.arrival]
      );
      IF reply.outcome = 'granted' THEN
        granted := granted || request.token;
      ELSE
        RETURN QUERY
        SELECT request.token, reply.outcome, number, reply.holder, reply.free_in_ms, reply.seat, reply.poll_in_ms,
          CASE WHEN reply.outcome = 'busy' AND reply.free_in_ms IS NULL THEN lock_runtime.keeper(reply.holder) END;
      END IF;
    END LOOP;
  END IF;
  IF granted = '{}' THEN
    -- Nothing was granted, so the commit need not wait for the disk. If a crash undoes a position in a queue, the
    -- waiter joins again with its next poll.
    SET LOCAL synchronous_commit = off;
    RETURN;
  END IF;

  PERFORM lock_runtime.commit_durably();
  outcome := 'granted';
  IF true <> ALL (are_fenced) THEN
    FOREACH claimant IN ARRAY granted LOOP
      RETURN NEXT;
    END LOOP;
    RETURN;
  END IF;
  -- Fences are drawn last, while the leases are locked, so their order is the order of the grants. The slots are locked
  -- by number, or two batches could deadlock.
  FOR request IN
    SELECT * FROM unnest(keys, tokens, are_fenced) AS batch (key, token, is_fenced)
    WHERE token = ANY (granted) ORDER BY hashtext(key) & 1023, array_position(granted, token)
  LOOP
    claimant := request.token;
    number := CASE WHEN request.is_fenced THEN lock_runtime.next_fence(request.key) END;
    UPDATE lock_runtime.lease SET fence = number WHERE token = claimant AND request.is_fenced;
    RETURN NEXT;
  END LOOP;
END
$$;

-- Serves a request for a lock that has a row. It is safe to repeat: a holder is granted the lock again, and a waiter
-- keeps its position.
--   interval_ms  the poll interval at the head of the queue, or null if the request does not wait (any longer)
--   may_lock     whether the row may be locked; otherwise, a request that has to write gets `locked`
--   may_wait     as in `lock_lease`
--   outcome      `granted`, `queued`, `busy` or `locked`
--   free_in_ms   when the lock is free unless it is renewed; with `busy` and `locked`, null if a transaction keeps it
CREATE OR REPLACE FUNCTION lock_runtime.contend(
  wanted text, claimant text, ttl_ms bigint, interval_ms bigint, inbox text, may_lock boolean, may_wait boolean,
  OUT outcome text, OUT holder text, OUT free_in_ms bigint, OUT seat bigint, OUT poll_in_ms bigint
)
LANGUAGE plpgsql AS $$
DECLARE
  held lock_runtime.lease;
  is_kept boolean := false;
  ahead record;
BEGIN
  -- A request that neither joins nor leaves the queue only has to read. If it locked the row, many such requests would
  -- keep the holder from renewing. A waiter that gives up also has no interval, but has to go on to `dequeue`, or the
  -- lock could be handed over to it after it has left.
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
    -- The lease is over, but a transaction that has called `hold` may still keep the lock. Only `FOR UPDATE`
    -- conflicts with such a transaction.
    PERFORM FROM lock_runtime.lease WHERE token = held.token FOR UPDATE SKIP LOCKED;
    is_kept := NOT FOUND;
    IF NOT is_kept THEN
      -- The queue goes first. The request gets the lock if it is the first waiter, or if there is none (null).
      IF lock_runtime.hand_over(wanted, claimant) <> claimant THEN
        SELECT * INTO held FROM lock_runtime.lease WHERE key = wanted;
      ELSE
        outcome := 'granted';
      END IF;
    END IF;
  ELSIF held.token = claimant AND NOT held.is_released THEN
    -- The lock was handed over to this waiter, or the reply to its earlier request was lost.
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
  ahead := lock_runtime.measure_queue(wanted, seat);
  -- Each poll locks the holder's row, so a waiter polls less often the later its turn is. Only the first eight also
  -- poll when the lease ends, or every 100 ms while a transaction keeps the lock, whose end sends no notification.
  poll_in_ms := least(interval_ms + 60 * ahead.rounds, 5000);
  free_in_ms := CASE WHEN ahead.waiters < 8 THEN coalesce(free_in_ms, 100) END;
  -- A waiter counts as dead after three intervals without a poll, so one late poll does not cost its position.
  --
  -- A hand-over lasts for twice the value of the column `poll_ms`. That value is at most half the ttl, or a dead waiter
  -- could block the lock for longer than a dead holder. The interval in the reply, `poll_in_ms`, has no such limit.
  INSERT INTO lock_runtime.waiter (key, token, channel, poll_ms, alive_until)
  VALUES (wanted, claimant, inbox, least(poll_in_ms, ttl_ms / 2), clock_timestamp() + 3 * poll_in_ms * interval '1 ms')
  ON CONFLICT (token) DO UPDATE SET poll_ms = excluded.poll_ms, alive_until = excluded.alive_until
  RETURNING place INTO seat;
END
$$;

-- Returns a fence that is greater than all earlier ones of the key. It is at least the time in microseconds: a promoted
-- standby or a restored backup may lack the last grants, but its clock is still ahead of their fences.
CREATE OR REPLACE FUNCTION lock_runtime.next_fence(wanted text) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
  number bigint := extract(epoch FROM clock_timestamp()) * 1000000;
BEGIN
  INSERT INTO lock_runtime.fence AS fence (slot, last) VALUES (hashtext(wanted) & 1023, number)
  ON CONFLICT (slot) DO UPDATE SET last = greatest(fence.last + 1, excluded.last)
  RETURNING last INTO number;
  RETURN number;
END
$$;
