-- Version 3: the tables, and a function for each request. Version 4 replaces most of the functions.

-- The locks that are held, or kept for `min_hold`. A free lock has no row.
CREATE TABLE IF NOT EXISTS lock_runtime.lease (
  key text PRIMARY KEY,
  -- Unique, so that a change of the holder conflicts with `hold`, and a renewal does not.
  token text NOT NULL UNIQUE,
  fence bigint,
  expires_at timestamptz NOT NULL,
  is_released boolean NOT NULL DEFAULT false
) WITH (fillfactor = 70);

-- The clients that wait for a lock, in order of arrival. The row of the lease guards them.
CREATE TABLE IF NOT EXISTS lock_runtime.waiter (
  key text NOT NULL,
  place bigint GENERATED ALWAYS AS IDENTITY,
  token text NOT NULL UNIQUE,
  channel text NOT NULL,
  poll_ms bigint NOT NULL,
  alive_until timestamptz NOT NULL,
  PRIMARY KEY (key, place)
);

-- The last fence number of the locks that share a slot.
CREATE TABLE IF NOT EXISTS lock_runtime.fence (
  slot integer PRIMARY KEY,
  last bigint NOT NULL
) WITH (fillfactor = 50);

-- In all functions, `wanted` is a key, `claimant` a token and `seat` a place: names that are also columns would be
-- ambiguous.

-- Returns a number greater than all before it, and at least the time: a standby that was promoted may have
-- missed the last grants, but a clock is ahead of any count of grants.
CREATE OR REPLACE FUNCTION lock_runtime.next_fence(wanted text) RETURNS bigint
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  INSERT INTO lock_runtime.fence AS fence (slot, last)
  VALUES (hashtext(wanted) & 1023, (extract(epoch FROM clock_timestamp()) * 1000000)::bigint)
  ON CONFLICT (slot) DO UPDATE SET last = greatest(fence.last + 1, excluded.last)
  RETURNING last
$$;

-- Hands a lock over to the first live waiter, and returns its token; null if there is none. The caller has
-- locked the row of the lease. `claimant` is alive, and does the rest itself.
--
-- The waiter has two poll intervals to confirm with a request of its own. If it is dead, the lock is free
-- after that, not after a whole lease.
CREATE OR REPLACE FUNCTION lock_runtime.hand_over(wanted text, claimant text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  first lock_runtime.waiter;
BEGIN
  DELETE FROM lock_runtime.waiter
  WHERE key = wanted AND alive_until < clock_timestamp() AND token IS DISTINCT FROM claimant;
  DELETE FROM lock_runtime.waiter
  WHERE (key, place) = (SELECT key, place FROM lock_runtime.waiter WHERE key = wanted ORDER BY place LIMIT 1)
  RETURNING * INTO first;
  IF first.token IS NOT NULL AND first.token IS DISTINCT FROM claimant THEN
    UPDATE lock_runtime.lease
    SET token = first.token, fence = NULL, is_released = false,
        expires_at = clock_timestamp() + 2 * first.poll_ms * interval '1 ms'
    WHERE key = wanted;
    PERFORM pg_notify(first.channel, first.token);
  END IF;
  RETURN first.token;
END
$$;

-- Takes a lock, or joins its queue. A repeated call keeps the place in the queue.
-- interval_ms  the poll interval of the first waiter; null: leave the queue
-- Returns `granted` and the fence, or the holder, when the lock is free unless it is renewed, the place in the
-- queue, and when to poll.
CREATE OR REPLACE FUNCTION lock_runtime.acquire(
  wanted text, claimant text, ttl_ms bigint, is_fenced boolean, interval_ms bigint, inbox text,
  OUT granted boolean, OUT number bigint, OUT holder text, OUT free_in_ms bigint, OUT seat bigint,
  OUT poll_in_ms bigint
)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  ttl interval := ttl_ms * interval '1 ms';
  held lock_runtime.lease;
  successor text;
  rank bigint;
BEGIN
  granted := true;
  LOOP
    SELECT * INTO held FROM lock_runtime.lease WHERE key = wanted FOR NO KEY UPDATE;
    EXIT WHEN FOUND;
    IF is_fenced THEN
      number := lock_runtime.next_fence(wanted);
    END IF;
    INSERT INTO lock_runtime.lease (key, token, fence, expires_at)
    VALUES (wanted, claimant, number, clock_timestamp() + ttl)
    ON CONFLICT DO NOTHING;
    IF FOUND THEN
      RETURN;
    END IF;
  END LOOP;

  successor := held.token;
  IF held.expires_at <= clock_timestamp() THEN
    PERFORM FROM lock_runtime.lease WHERE key = wanted FOR UPDATE SKIP LOCKED;
    IF FOUND THEN
      successor := coalesce(lock_runtime.hand_over(wanted, claimant), claimant);
      held.is_released := false;
    ELSE -- A transaction that relies on the lease is still open.
      successor := NULL;
    END IF;
  END IF;
  IF successor = claimant AND NOT held.is_released THEN
    IF is_fenced THEN
      number := lock_runtime.next_fence(wanted);
    END IF;
    UPDATE lock_runtime.lease
    SET token = claimant, fence = number, is_released = false, expires_at = clock_timestamp() + ttl
    WHERE key = wanted;
    DELETE FROM lock_runtime.waiter WHERE token = claimant;
    RETURN;
  END IF;

  granted := false;
  SELECT token, CASE WHEN successor IS NULL THEN 100 ELSE extract(epoch FROM expires_at - clock_timestamp()) * 1000 END
  INTO holder, free_in_ms FROM lock_runtime.lease WHERE key = wanted;
  -- If the server forgets the rest in a crash, the waiter polls again.
  PERFORM set_config('synchronous_commit', 'off', true);
  IF interval_ms IS NULL THEN
    DELETE FROM lock_runtime.waiter WHERE token = claimant;
    RETURN;
  END IF;
  SELECT place INTO seat FROM lock_runtime.waiter WHERE token = claimant;
  SELECT count(*) INTO rank FROM lock_runtime.waiter WHERE key = wanted AND (seat IS NULL OR place < seat);
  -- The deeper the place, the slower, and only the first waiters poll when the lease ends.
  poll_in_ms := least(interval_ms + 60 * rank, 5000);
  IF rank >= 8 THEN
    free_in_ms := NULL;
  END IF;
  INSERT INTO lock_runtime.waiter (key, token, channel, poll_ms, alive_until)
  VALUES (wanted, claimant, inbox, poll_in_ms, clock_timestamp() + 3 * poll_in_ms * interval '1 ms')
  ON CONFLICT (token) DO UPDATE SET poll_ms = excluded.poll_ms, alive_until = excluded.alive_until
  RETURNING place INTO seat;
END
$$;

-- Renews leases, and returns the tokens that still held their locks.
CREATE OR REPLACE FUNCTION lock_runtime.renew(keys text[], tokens text[], ttls_ms bigint[]) RETURNS SETOF text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  UPDATE lock_runtime.lease AS lease
  SET expires_at = clock_timestamp() + renewal.ttl_ms * interval '1 ms'
  FROM unnest(keys, tokens, ttls_ms) AS renewal (key, token, ttl_ms)
  WHERE lease.key = renewal.key AND lease.token = renewal.token
    AND NOT lease.is_released AND lease.expires_at > clock_timestamp()
  RETURNING lease.token
$$;

-- Releases a lock, or leaves its queue. With `keep_ms`, the lock is free in that many milliseconds.
-- `is_evicted`: also ends such a time.
-- Returns whether the token held the lock; null if a transaction that relies on the lease is still open.
CREATE OR REPLACE FUNCTION lock_runtime.release(
  wanted text, claimant text, keep_ms bigint, is_evicted boolean
) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  held lock_runtime.lease;
  first lock_runtime.waiter;
BEGIN
  -- If the server forgets this in a crash, the lock expires.
  PERFORM set_config('synchronous_commit', 'off', true);
  SELECT * INTO held FROM lock_runtime.lease WHERE key = wanted FOR NO KEY UPDATE;
  IF held.token IS DISTINCT FROM claimant THEN
    DELETE FROM lock_runtime.waiter WHERE token = claimant;
    RETURN false;
  END IF;
  IF held.is_released AND NOT is_evicted THEN
    RETURN true; -- a repeated release
  END IF;
  IF keep_ms IS NOT NULL THEN
    UPDATE lock_runtime.lease
    SET is_released = true, expires_at = clock_timestamp() + keep_ms * interval '1 ms'
    WHERE key = wanted;
    -- It may be free earlier than the first waiter expects.
    SELECT * INTO first FROM lock_runtime.waiter WHERE key = wanted ORDER BY place LIMIT 1;
    IF FOUND THEN
      PERFORM pg_notify(first.channel, first.token);
    END IF;
    RETURN true;
  END IF;
  PERFORM FROM lock_runtime.lease WHERE key = wanted FOR UPDATE SKIP LOCKED;
  IF NOT FOUND THEN
    RETURN NULL;
  END IF;
  IF lock_runtime.hand_over(wanted, NULL) IS NULL THEN
    DELETE FROM lock_runtime.lease WHERE key = wanted;
  END IF;
  RETURN held.expires_at > clock_timestamp();
END
$$;

-- Fails unless the token holds the lock. Until the transaction of the caller has ended, no other client gets
-- the lock, even if the lease runs out.
CREATE OR REPLACE FUNCTION lock_runtime.hold(wanted text, claimant text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM FROM lock_runtime.lease
  WHERE key = wanted AND token = claimant AND NOT is_released AND expires_at > clock_timestamp()
  FOR KEY SHARE;
  IF NOT FOUND THEN
    RAISE EXCEPTION 'the lock % is no longer held', quote_literal(wanted) USING ERRCODE = 'LK001';
  END IF;
END
$$;

-- Returns the holder of a lock, when its lease ends, and its fence if it has one.
DROP FUNCTION IF EXISTS lock_runtime.holder(text); -- `CREATE OR REPLACE` cannot change the returned columns
CREATE FUNCTION lock_runtime.holder(wanted text, OUT holder text, OUT left_ms bigint, OUT number bigint)
RETURNS SETOF record
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT token, (extract(epoch FROM expires_at - clock_timestamp()) * 1000)::bigint, fence
  FROM lock_runtime.lease WHERE key = wanted AND expires_at > clock_timestamp()
$$;

-- Returns the tokens of the clients that wait for a lock, in order.
CREATE OR REPLACE FUNCTION lock_runtime.waiters(wanted text) RETURNS SETOF text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT token FROM lock_runtime.waiter WHERE key = wanted AND alive_until >= clock_timestamp() ORDER BY place
$$;

CREATE OR REPLACE FUNCTION lock_runtime.keys(prefix text) RETURNS SETOF text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT key FROM lock_runtime.lease WHERE starts_with(key, prefix)
$$;

-- Raised with each change of the above.
CREATE OR REPLACE FUNCTION lock_runtime.version() RETURNS integer
LANGUAGE sql IMMUTABLE AS 'SELECT 3';
