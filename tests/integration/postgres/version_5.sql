-- Creates or upgrades what `postgres://` needs in its database. It can run again at any time, also while locks are
-- held, and leaves a later version alone.
--
-- The functions run with the rights of their owner, so applications need no more than
-- GRANT USAGE ON SCHEMA lock_runtime TO app;
DO $migrations$
DECLARE
  installed integer := 0;
BEGIN
PERFORM pg_advisory_xact_lock(7523846123); -- one process at a time
PERFORM FROM pg_catalog.pg_proc LIMIT 1; -- opening a table refreshes the session's cache of the catalog

-- `IF NOT EXISTS` would need the right to create a schema even if it exists.
IF to_regnamespace('lock_runtime') IS NULL THEN
  CREATE SCHEMA lock_runtime;
END IF;
IF to_regprocedure('lock_runtime.version()') IS NOT NULL THEN
  installed := lock_runtime.version();
END IF;

IF installed < 3 THEN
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
END IF;

IF installed < 4 THEN
-- Version 4: a statement serves many requests, and returns a row with the token and the outcome of each.
--
-- Rows are locked in one order: new leases by key, then existing leases, then fence slots by number. A lease that
-- another transaction keeps locked has the outcome `locked`, and the client repeats that request.
--
-- The tables go from empty to large within seconds, so their statistics mislead. The functions that clients call
-- therefore allow index scans only, and plan once. All other functions inherit their rights and settings.

ALTER FUNCTION lock_runtime.hand_over(text, text) SECURITY INVOKER RESET ALL;

-- Fails for a role that reaches the schema only through `pg_read_all_data`.
CREATE OR REPLACE FUNCTION lock_runtime.authorize() RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
  caller name := coalesce(nullif(current_setting('role'), 'none'), session_user);
BEGIN
  IF pg_has_role(caller, to_regrole('pg_read_all_data'), 'USAGE')
    AND NOT has_table_privilege(caller, 'lock_runtime.lease', 'DELETE')
  THEN
    PERFORM FROM pg_namespace, aclexplode(coalesce(nspacl, acldefault('n', nspowner)))
    WHERE nspname = 'lock_runtime' AND privilege_type = 'USAGE'
      AND (grantee = 0 OR pg_has_role(caller, grantee, 'USAGE'));
    IF NOT FOUND THEN
      RAISE insufficient_privilege USING MESSAGE = 'permission denied to change locks';
    END IF;
  END IF;
END
$$;

-- Makes the commit wait for the disk and for synchronous standbys. If that wait is cancelled, a warning is all that
-- the client gets.
CREATE OR REPLACE FUNCTION lock_runtime.commit_durably() RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
  IF current_setting('synchronous_commit') IN ('off', 'local') THEN
    SET LOCAL synchronous_commit = on;
  END IF;
  IF current_setting('client_min_messages') = 'error' THEN
    SET LOCAL client_min_messages = warning;
  END IF;
END
$$;

-- Locks the row of a lease, and returns it; null if there is none, or another transaction keeps it locked. With
-- `may_wait`, it waits about as long as a request of another client takes, unless the statement is late already.
CREATE OR REPLACE FUNCTION lock_runtime.lock_lease(wanted text, may_wait boolean) RETURNS lock_runtime.lease
LANGUAGE plpgsql SET lock_timeout = '25ms' AS $$
DECLARE
  held lock_runtime.lease;
BEGIN
  SELECT * INTO held FROM lock_runtime.lease WHERE key = wanted FOR NO KEY UPDATE SKIP LOCKED;
  IF NOT FOUND AND may_wait AND clock_timestamp() < statement_timestamp() + interval '25 ms' THEN
    BEGIN
      SELECT * INTO held FROM lock_runtime.lease WHERE key = wanted FOR NO KEY UPDATE;
    EXCEPTION WHEN lock_not_available THEN
      RETURN NULL;
    END;
  END IF;
  RETURN held;
END
$$;

-- Fails unless the token holds the lock. Until the transaction of the caller has ended, no other client gets
-- the lock, even if the lease runs out.
CREATE OR REPLACE FUNCTION lock_runtime.hold(wanted text, claimant text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  holds integer := coalesce(nullif(current_setting('lock_runtime.holds', true), ''), '0');
BEGIN
  PERFORM lock_runtime.authorize();
  PERFORM FROM lock_runtime.lease
  WHERE key = wanted AND token = claimant AND NOT is_released AND expires_at > clock_timestamp()
  FOR KEY SHARE;
  IF NOT FOUND THEN
    RAISE EXCEPTION 'the lock % is no longer held', quote_literal(wanted) USING ERRCODE = 'LK001';
  END IF;
  -- `pg_locks` shows no row locks, so an advisory lock marks the transaction. The server has room for few of them.
  IF holds < 16 THEN
    PERFORM pg_try_advisory_xact_lock_shared(hashtextextended(claimant, 0)),
      set_config('lock_runtime.holds', (holds + 1)::text, true);
  END IF;
END
$$;

-- Returns the process id of a backend whose transaction `hold` has marked for a token.
CREATE OR REPLACE FUNCTION lock_runtime.keeper(claimant text) RETURNS integer
LANGUAGE sql AS $$
  SELECT min(pid) FROM pg_locks
  WHERE locktype = 'advisory' AND ((classid::bigint << 32) | objid::bigint) = hashtextextended(claimant, 0)
$$;

-- Returns the holder of a lock, when its lease ends, and its fence. If the lease is over and a transaction keeps
-- the lock, `left_ms` is null.
CREATE OR REPLACE FUNCTION lock_runtime.inspect(wanted text)
RETURNS TABLE (holder text, left_ms bigint, number bigint, keeper integer)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
SET lock_timeout = '25ms' AS $$
BEGIN
  SELECT token, ceil(extract(epoch FROM expires_at - clock_timestamp()) * 1000), fence INTO holder, left_ms, number
  FROM lock_runtime.lease WHERE key = wanted;
  IF left_ms > 0 THEN
    RETURN NEXT;
  ELSIF FOUND THEN
    left_ms := NULL;
    keeper := lock_runtime.keeper(holder);
    IF keeper IS NOT NULL THEN
      RETURN NEXT;
      RETURN;
    END IF;
    -- Only an attempt to lock the row shows a transaction without a mark. The exception undoes it.
    SET LOCAL synchronous_commit = off;
    BEGIN
      PERFORM FROM lock_runtime.lease WHERE token = holder FOR UPDATE;
      RAISE no_data_found;
    EXCEPTION
      WHEN lock_not_available THEN RETURN NEXT;
      WHEN no_data_found OR read_only_sql_transaction THEN RETURN;
    END;
  END IF;
END
$$;

-- Returns the keys of the locks that are held, or that a transaction may keep.
CREATE OR REPLACE FUNCTION lock_runtime.keys(prefix text) RETURNS SETOF text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  free text[];
BEGIN
  -- As in `inspect`, for all expired rows that were ever locked.
  SET LOCAL synchronous_commit = off;
  BEGIN
    free := ARRAY(
      SELECT key FROM lock_runtime.lease
      WHERE starts_with(key, prefix) AND expires_at <= statement_timestamp() AND xmax <> '0' FOR UPDATE SKIP LOCKED
    );
    RAISE no_data_found;
  EXCEPTION WHEN no_data_found OR read_only_sql_transaction THEN
    RETURN QUERY
    SELECT key FROM lock_runtime.lease
    WHERE starts_with(key, prefix) AND (expires_at > statement_timestamp() OR xmax <> '0')
    EXCEPT SELECT unnest(free);
  END;
END
$$;

-- Returns a number greater than all before it, and at least the time: a standby that was promoted may have
-- missed the last grants, but a clock is ahead of any count of grants.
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

-- Serves a request for a lock that has a row. A repeated request keeps its place in the queue.
-- interval_ms  the poll interval of the first waiter; null: leave the queue
-- outcome      `granted`, `queued`, `busy` or `locked`
-- free_in_ms   when the lock is free unless it is renewed; for `busy` and `locked`, null if a transaction keeps it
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
    DELETE FROM lock_runtime.waiter WHERE token = claimant;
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

-- Takes locks, or joins their queues. Arguments and outcomes are those of `contend`; `number` is the fence.
-- patience  how long to wait for an uncommitted lease or a fence slot, which cannot be skipped
CREATE OR REPLACE FUNCTION lock_runtime.acquire_all(
  keys text[], tokens text[], may_wait boolean[], ttls_ms bigint[], are_fenced boolean[], intervals_ms bigint[],
  inbox text, patience text
) RETURNS TABLE (
  claimant text, outcome text, number bigint, holder text, free_in_ms bigint, seat bigint, poll_in_ms bigint,
  keeper integer
)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  granted text[];
  request record;
  reply record;
BEGIN
  PERFORM lock_runtime.authorize(), set_config('lock_timeout', patience, true);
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

  -- Rows stay locked while a grant waits for the disk, which would keep their holders from renewing. So the requests
  -- that can be granted go first, and after a grant, those that can only queue are sent back as `locked`.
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
    SET LOCAL synchronous_commit = off; -- if the server forgets a place in a crash, the waiter polls again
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

-- The requests of version 3, for its clients and for operators. They wait for a locked row.

CREATE OR REPLACE FUNCTION lock_runtime.acquire(
  wanted text, claimant text, ttl_ms bigint, is_fenced boolean, interval_ms bigint, inbox text,
  OUT granted boolean, OUT number bigint, OUT holder text, OUT free_in_ms bigint, OUT seat bigint,
  OUT poll_in_ms bigint
)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  durability text := current_setting('synchronous_commit');
BEGIN
  LOOP
    SELECT reply.outcome = 'granted', reply.number, reply.holder,
      coalesce(reply.free_in_ms, CASE WHEN reply.outcome = 'busy' THEN 100 END), reply.seat, reply.poll_in_ms
    INTO granted, number, holder, free_in_ms, seat, poll_in_ms
    FROM lock_runtime.acquire_all(
      ARRAY[wanted], ARRAY[claimant], '{f}', ARRAY[ttl_ms], ARRAY[is_fenced], ARRAY[interval_ms], inbox,
      current_setting('lock_timeout')
    ) AS reply
    WHERE reply.outcome <> 'locked';
    EXIT WHEN FOUND;
    PERFORM set_config('synchronous_commit', durability, true);
    PERFORM FROM lock_runtime.lease WHERE key = wanted FOR NO KEY UPDATE;
  END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION lock_runtime.renew(keys text[], tokens text[], ttls_ms bigint[]) RETURNS SETOF text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
  PERFORM FROM lock_runtime.lease WHERE token = ANY (tokens) ORDER BY key COLLATE "C" FOR NO KEY UPDATE;
  RETURN QUERY SELECT claimant FROM lock_runtime.renew_all(keys, tokens, ttls_ms, false) WHERE outcome = 'held';
END
$$;

CREATE OR REPLACE FUNCTION lock_runtime.release(
  wanted text, claimant text, keep_ms bigint, is_evicted boolean
) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
  PERFORM FROM lock_runtime.lease WHERE key = wanted FOR NO KEY UPDATE;
  RETURN (
    SELECT CASE outcome WHEN 'held' THEN true WHEN 'lost' THEN false END
    FROM lock_runtime.release_all(ARRAY[wanted], ARRAY[claimant], '{f}', ARRAY[keep_ms], ARRAY[is_evicted])
  );
END
$$;

-- A new function gets the owner and the privileges of its predecessor, whichever role runs this, and whatever the
-- default privileges are.
DECLARE
  added record;
  grantee_name text;
BEGIN
  FOR added IN
    SELECT new.oid::regprocedure AS name, old.proowner::regrole AS owner,
      coalesce(old.proacl, acldefault('f', old.proowner)) AS privileges
    FROM (VALUES
      ('acquire', '{acquire_all, contend, authorize, commit_durably, lock_lease}'::name[]),
      ('renew', '{renew_all}'),
      ('release', '{release_all, leave, sweep}'),
      ('holder', '{inspect, keeper}')
    ) AS succession (predecessor, successors)
    JOIN pg_proc AS old ON old.proname = predecessor AND old.pronamespace = to_regnamespace('lock_runtime')
    JOIN pg_proc AS new ON new.proname = ANY (successors) AND new.pronamespace = old.pronamespace
  LOOP
    EXECUTE format('ALTER FUNCTION %s OWNER TO %s', added.name, added.owner);
    EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', added.name);
    FOR grantee_name IN
      SELECT coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') FROM aclexplode(added.privileges)
    LOOP
      EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO %s', added.name, grantee_name);
    END LOOP;
  END LOOP;
END;

CREATE OR REPLACE FUNCTION lock_runtime.version() RETURNS integer
LANGUAGE sql IMMUTABLE AS 'SELECT 4';
END IF;

IF installed < 5 THEN
-- Version 5: groups of holders, and records of work that is done.

-- The script of version 3 resets the version, so the tables may exist and be in use.
IF to_regclass('lock_runtime.member') IS NULL THEN
  -- The holders and waiters with a limit above one. The row of the lease guards them.
  CREATE TABLE lock_runtime.member (
    key text NOT NULL,
    token text PRIMARY KEY,
    permits integer, -- null: shared
    group_token text, -- null: it waits
    expires_at timestamptz NOT NULL
  );
  CREATE INDEX ON lock_runtime.member (group_token, expires_at);
  CREATE INDEX ON lock_runtime.member (group_token, permits) WHERE permits IS NOT NULL;

  -- The records of `once`.
  CREATE TABLE lock_runtime.done (
    key text PRIMARY KEY,
    expires_at timestamptz NOT NULL
  );
  CREATE INDEX ON lock_runtime.done (expires_at);

  CREATE SEQUENCE lock_runtime.flush_mark;

  EXECUTE format(
    'ALTER TABLE lock_runtime.member OWNER TO %1$s; ALTER TABLE lock_runtime.done OWNER TO %1$s;
     ALTER SEQUENCE lock_runtime.flush_mark OWNER TO %1$s',
    (SELECT proowner::regrole FROM pg_proc WHERE oid = to_regproc('lock_runtime.acquire_all'))
  );
END IF;

-- Deletes up to a thousand expired rows of each table, and returns whether there may be more.
CREATE OR REPLACE FUNCTION lock_runtime.purge() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_custom_plan SET lock_timeout = '25ms' AS $$
DECLARE
  moment timestamptz := clock_timestamp();
  members tid[];
  records tid[];
BEGIN
  PERFORM lock_runtime.authorize();
  SET LOCAL synchronous_commit = off;
  members := ARRAY(SELECT ctid FROM lock_runtime.member WHERE expires_at <= moment LIMIT 1000 FOR UPDATE SKIP LOCKED);
  records := ARRAY(
    SELECT ctid FROM lock_runtime.done WHERE expires_at <= moment ORDER BY expires_at LIMIT 1000 FOR UPDATE SKIP LOCKED
  );
  DELETE FROM lock_runtime.member WHERE ctid = ANY (members);
  DELETE FROM lock_runtime.done WHERE ctid = ANY (records);
  RETURN 1000 IN (cardinality(members), cardinality(records));
END
$$;

-- Returns a row for each key, with the time for which its record is still kept; null if it has none.
CREATE OR REPLACE FUNCTION lock_runtime.read_records(keys text[])
RETURNS TABLE (claimant text, outcome text, left_ms bigint)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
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

-- Writes records, or deletes those whose time is null. The last request for a key counts.
CREATE OR REPLACE FUNCTION lock_runtime.write_records(keys text[], keeps_ms bigint[])
RETURNS TABLE (claimant text, outcome text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
SET lock_timeout = '200ms' AS $$
DECLARE
  keep_ms bigint;
BEGIN
  PERFORM lock_runtime.authorize(), lock_runtime.commit_durably();
  outcome := 'written';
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
    RETURN NEXT;
  END LOOP;
END
$$;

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

-- A group holds a lock as one lease, under a token of its own, until the last deadline of a member. Plain requests
-- see an ordinary holder. Members count only while that lease lasts, so its release revokes all of them.

-- Returns a token in the format of the clients, which names no process.
CREATE OR REPLACE FUNCTION lock_runtime.new_group() RETURNS text
LANGUAGE sql AS $$ SELECT '000000000000-' || replace(gen_random_uuid()::text, '-', '') $$;

-- Returns the earliest deadline among the members of a group; null if there are none.
CREATE OR REPLACE FUNCTION lock_runtime.first_deadline(own_group text) RETURNS timestamptz
LANGUAGE plpgsql AS $$
BEGIN
  RETURN (SELECT expires_at FROM lock_runtime.member WHERE group_token = own_group ORDER BY expires_at LIMIT 1);
END
$$;

-- Returns the token of a lease if it lasts and stands for a group.
CREATE OR REPLACE FUNCTION lock_runtime.group_of(held lock_runtime.lease) RETURNS text
LANGUAGE plpgsql AS $$
BEGIN
  RETURN CASE
    WHEN held.expires_at > clock_timestamp() AND NOT held.is_released
      AND lock_runtime.first_deadline(held.token) IS NOT NULL
    THEN held.token
  END;
END
$$;

-- Returns whether a lease admits no newcomer with one of these limits, and `update_group` would not change that. It
-- only reads, in the snapshot of its caller.
CREATE OR REPLACE FUNCTION lock_runtime.is_closed(held lock_runtime.lease, limits integer[]) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
  deadline timestamptz := (
    SELECT expires_at FROM lock_runtime.member WHERE group_token = held.token ORDER BY expires_at LIMIT 1
  );
  head lock_runtime.waiter;
  smallest integer;
BEGIN
  IF least(held.expires_at, deadline) <= clock_timestamp() THEN
    RETURN false;
  ELSIF deadline IS NULL THEN
    RETURN NOT EXISTS (SELECT FROM lock_runtime.member WHERE token = held.token);
  END IF;
  SELECT * INTO head FROM lock_runtime.waiter WHERE key = held.key AND alive_until >= clock_timestamp()
  ORDER BY place LIMIT 1;
  IF FOUND THEN -- no newcomer passes it
    limits := coalesce((SELECT ARRAY[permits] FROM lock_runtime.member WHERE token = head.token), '{1}');
  END IF;
  smallest := least(
    (SELECT permits FROM unnest(limits) AS permits ORDER BY permits DESC NULLS FIRST LIMIT 1),
    (SELECT permits FROM lock_runtime.member WHERE group_token = held.token AND permits IS NOT NULL ORDER BY 1 LIMIT 1)
  );
  RETURN smallest IS NOT NULL
    AND EXISTS (SELECT FROM lock_runtime.member WHERE group_token = held.token OFFSET smallest - 1);
END
$$;

-- Records a member, or without a group, the limit of a waiter.
CREATE OR REPLACE FUNCTION lock_runtime.put_member(
  wanted text, claimant text, own_limit integer, own_group text, ttl_ms bigint
) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
  INSERT INTO lock_runtime.member
  VALUES (wanted, claimant, own_limit, own_group, clock_timestamp() + ttl_ms * interval '1 ms')
  ON CONFLICT (token) DO UPDATE SET group_token = excluded.group_token, expires_at = excluded.expires_at;
END
$$;

-- Admits the waiters in order, and then the requests, while the holders stay within their smallest limit. Returns the
-- tokens of the admitted requests. Any other waiter has to confirm, as after `hand_over`.
CREATE OR REPLACE FUNCTION lock_runtime.admit(
  wanted text, own_group text, tokens text[], ttls_ms bigint[], limits integer[]
) RETURNS text[]
LANGUAGE plpgsql AS $$
DECLARE
  smallest integer := (
    SELECT permits FROM lock_runtime.member WHERE group_token = own_group AND permits IS NOT NULL
    ORDER BY permits LIMIT 1
  );
  holders bigint; -- counted only if there is a limit
  admitted text[] := '{}';
  candidate record;
BEGIN
  FOR candidate IN
    (
      SELECT token, CASE WHEN is_listed THEN permits ELSE 1 END AS permits, array_position(tokens, token) AS request,
        channel, poll_ms, alive_until
      FROM lock_runtime.waiter LEFT JOIN LATERAL (
        SELECT true AS is_listed, permits FROM lock_runtime.member WHERE token = waiter.token LIMIT 1
      ) AS listed ON true
      WHERE key = wanted ORDER BY place
    )
    UNION ALL
    SELECT tokens[request], limits[request], request, NULL, NULL, NULL FROM generate_subscripts(limits, 1) AS request
    WHERE (SELECT true FROM lock_runtime.waiter WHERE token = tokens[request]) IS NULL
      AND (SELECT group_token FROM lock_runtime.member WHERE token = tokens[request]) IS DISTINCT FROM own_group
    LIMIT 512 -- the confirmations admit the next ones
  LOOP
    IF candidate.request IS NOT NULL OR candidate.alive_until >= clock_timestamp() THEN
      smallest := least(smallest, candidate.permits);
      IF smallest IS NOT NULL AND holders IS NULL THEN
        SELECT count(*) INTO holders
        FROM (SELECT FROM lock_runtime.member WHERE group_token = own_group LIMIT smallest) AS counted;
      END IF;
      EXIT WHEN smallest = 1 OR holders >= smallest;
      holders := holders + 1;
      PERFORM lock_runtime.put_member(
        wanted, candidate.token, candidate.permits, own_group,
        coalesce(ttls_ms[candidate.request], 2 * candidate.poll_ms)
      );
      IF candidate.request IS NULL THEN
        PERFORM pg_notify(candidate.channel, candidate.token);
      ELSE
        admitted := admitted || candidate.token;
      END IF;
    END IF;
    IF candidate.channel IS NOT NULL THEN
      DELETE FROM lock_runtime.waiter WHERE token = candidate.token;
    END IF;
  END LOOP;
  RETURN admitted;
END
$$;

-- Brings a group up to date, if there is one: drops the expired members, renews those among the tokens, admits
-- others, and adjusts or releases the lease, whose row the caller has locked. Returns the tokens that hold the lock.
-- limits  null: the tokens only renew
CREATE OR REPLACE FUNCTION lock_runtime.update_group(
  wanted text, own_group text, tokens text[], ttls_ms bigint[], limits integer[]
) RETURNS text[]
LANGUAGE plpgsql AS $$
DECLARE
  moment timestamptz := clock_timestamp();
  granted text[];
  last_deadline timestamptz;
BEGIN
  IF own_group IS NULL THEN
    RETURN '{}';
  END IF;
  DELETE FROM lock_runtime.member WHERE group_token = own_group AND expires_at <= moment;
  -- `IS NOT DISTINCT FROM` keeps the planner from reading the whole group.
  WITH renewed AS (
    UPDATE lock_runtime.member SET expires_at = moment + ttls_ms[array_position(tokens, token)] * interval '1 ms'
    WHERE token = ANY (tokens) AND group_token IS NOT DISTINCT FROM own_group
    RETURNING token
  )
  SELECT ARRAY(SELECT token FROM renewed) INTO granted;
  granted := granted
    || lock_runtime.admit(wanted, own_group, CASE WHEN limits IS NOT NULL THEN tokens END, ttls_ms, limits);

  SELECT expires_at INTO last_deadline FROM lock_runtime.member WHERE group_token = own_group
  ORDER BY expires_at DESC LIMIT 1;
  IF FOUND THEN
    UPDATE lock_runtime.lease SET expires_at = last_deadline WHERE token = own_group AND expires_at <> last_deadline;
  ELSE
    PERFORM lock_runtime.leave(wanted, own_group, NULL, false, false);
  END IF;
  RETURN granted;
END
$$;

-- The requests with a limit above one. All members of a group need the row of its lease, which therefore must not
-- stay locked while a commit waits for the disk. So these requests commit asynchronously, and the client trusts a
-- grant or a renewal only after `flush` in the next transaction of the same backend.

-- Makes all earlier commits durable. A commit waits only if its transaction has written to the log, which `setval`
-- does without locking a row.
CREATE OR REPLACE FUNCTION lock_runtime.flush() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM lock_runtime.authorize(), lock_runtime.commit_durably(), setval('lock_runtime.flush_mark', 1);
END
$$;

-- Serves the requests for one lock. A request that no group admits contends as a plain one, and starts a group if it
-- gets the lock.
CREATE OR REPLACE FUNCTION lock_runtime.join_group(
  wanted text, tokens text[], may_wait boolean, ttls_ms bigint[], limits integer[], intervals_ms bigint[], inbox text
) RETURNS TABLE (claimant text, outcome text, holder text, free_in_ms bigint, seat bigint, poll_in_ms bigint)
LANGUAGE plpgsql AS $$
DECLARE
  -- The requests that write even if they are not admitted.
  writing text[] := ARRAY(
    SELECT token FROM unnest(tokens, intervals_ms) AS request (token, interval_ms)
    WHERE interval_ms IS NOT NULL
      OR (SELECT true FROM lock_runtime.member WHERE token = request.token)
      OR (SELECT true FROM lock_runtime.waiter WHERE token = request.token)
  );
  held lock_runtime.lease;
  own_group text;
  granted text[];
BEGIN
  IF writing = '{}' THEN
    SELECT token, extract(epoch FROM least(expires_at, lock_runtime.first_deadline(token)) - clock_timestamp()) * 1000
    INTO holder, free_in_ms FROM lock_runtime.lease
    WHERE key = wanted AND token <> ALL (tokens) AND lock_runtime.is_closed(lease, limits);
    IF FOUND THEN
      RETURN QUERY SELECT unnest(tokens), 'busy', holder, free_in_ms, seat, poll_in_ms;
      RETURN;
    END IF;
  END IF;

  held := lock_runtime.lock_lease(wanted, may_wait);
  own_group := lock_runtime.group_of(held);
  IF held.key IS NULL THEN
    INSERT INTO lock_runtime.lease (key, token, expires_at)
    SELECT wanted, lock_runtime.new_group(), clock_timestamp()
    WHERE NOT EXISTS (SELECT FROM lock_runtime.lease WHERE key = wanted)
    ON CONFLICT (key) DO NOTHING
    RETURNING token INTO own_group;
    IF NOT FOUND THEN
      RETURN QUERY
      SELECT unnest(tokens), * FROM lock_runtime.contend(wanted, NULL, 0, 0, inbox, may_lock => false, may_wait => false);
      RETURN;
    END IF;
  ELSIF own_group IS NULL AND held.expires_at > clock_timestamp() AND NOT held.is_released THEN
    -- A plain holder hands over a plain lease. If a member has it, others need not wait for its confirmation.
    UPDATE lock_runtime.member SET group_token = lock_runtime.new_group(), expires_at = held.expires_at
    WHERE token = held.token RETURNING group_token INTO own_group;
    UPDATE lock_runtime.lease SET token = own_group WHERE token = held.token AND own_group IS NOT NULL;
  END IF;

  granted := lock_runtime.update_group(wanted, own_group, tokens, ttls_ms, limits);
  FOR n IN 1..cardinality(tokens) LOOP
    claimant := tokens[n];
    IF claimant = ANY (granted) THEN
      outcome := 'granted';
    -- Any other request gets the same `busy` as the one before it.
    ELSIF outcome IS DISTINCT FROM 'busy' OR claimant = ANY (writing) OR claimant = holder THEN
      SELECT * INTO outcome, holder, free_in_ms, seat, poll_in_ms
      FROM lock_runtime.contend(wanted, claimant, ttls_ms[n], intervals_ms[n], inbox, true, false);
      IF outcome = 'granted' THEN
        own_group := lock_runtime.new_group();
        UPDATE lock_runtime.lease SET token = own_group WHERE token = claimant;
        PERFORM lock_runtime.put_member(wanted, claimant, limits[n], own_group, ttls_ms[n]);
        granted := lock_runtime.update_group(wanted, own_group, tokens[n + 1:], ttls_ms[n + 1:], limits[n + 1:]);
      ELSIF outcome = 'queued' THEN
        PERFORM lock_runtime.put_member(wanted, claimant, limits[n], NULL, 3 * poll_in_ms);
      ELSE
        DELETE FROM lock_runtime.member WHERE token = claimant;
      END IF;
      IF holder = own_group AND free_in_ms IS NOT NULL THEN
        free_in_ms := extract(epoch FROM lock_runtime.first_deadline(own_group) - clock_timestamp()) * 1000;
      END IF;
    END IF;
    RETURN NEXT;
  END LOOP;
END
$$;

-- Joins groups, or the queues of their locks, with the outcomes of `acquire_all`.
CREATE OR REPLACE FUNCTION lock_runtime.acquire_members(
  keys text[], tokens text[], may_wait boolean[], ttls_ms bigint[], limits integer[], intervals_ms bigint[], inbox text
) RETURNS TABLE (
  claimant text, outcome text, holder text, free_in_ms bigint, seat bigint, poll_in_ms bigint, number bigint,
  keeper integer
)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
SET lock_timeout = '200ms' AS $$
BEGIN
  PERFORM lock_runtime.authorize();
  SET LOCAL synchronous_commit = off;
  RETURN QUERY
  SELECT reply.*, NULL::bigint,
    CASE WHEN reply.outcome = 'busy' AND reply.free_in_ms IS NULL THEN lock_runtime.keeper(reply.holder) END
  FROM (
    SELECT key, array_agg(token ORDER BY n) AS tokens, bool_or(may_wait[n]) AS may_wait,
      array_agg(ttls_ms[n] ORDER BY n) AS ttls_ms, array_agg(limits[n] ORDER BY n) AS limits,
      array_agg(intervals_ms[n] ORDER BY n) AS intervals_ms
    FROM unnest(keys, tokens) WITH ORDINALITY AS request (key, token, n) GROUP BY key ORDER BY key COLLATE "C"
  ) AS batch, lock_runtime.join_group(
    batch.key, batch.tokens, batch.may_wait, batch.ttls_ms, batch.limits, batch.intervals_ms, inbox
  ) AS reply;
END
$$;

-- Renews the leases of members, with the outcomes of `renew_all`.
CREATE OR REPLACE FUNCTION lock_runtime.renew_members(keys text[], tokens text[], ttls_ms bigint[], may_wait boolean)
RETURNS TABLE (claimant text, outcome text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
SET lock_timeout = '200ms' AS $$
DECLARE
  batch record;
  held lock_runtime.lease;
  renewed text[];
BEGIN
  PERFORM lock_runtime.authorize();
  SET LOCAL synchronous_commit = off;
  FOR batch IN
    SELECT key, array_agg(token) AS tokens, array_agg(ttl_ms) AS ttls_ms
    FROM unnest(keys, tokens, ttls_ms) AS request (key, token, ttl_ms) GROUP BY key ORDER BY key COLLATE "C"
  LOOP
    held := lock_runtime.lock_lease(batch.key, may_wait);
    IF held.key IS NULL AND EXISTS (SELECT FROM lock_runtime.lease WHERE key = batch.key) THEN
      RETURN QUERY SELECT unnest(batch.tokens), 'locked';
      CONTINUE;
    END IF;
    renewed := lock_runtime.update_group(batch.key, lock_runtime.group_of(held), batch.tokens, batch.ttls_ms, NULL);
    FOREACH claimant IN ARRAY batch.tokens LOOP
      outcome := CASE WHEN claimant = ANY (renewed) THEN 'held' ELSE 'lost' END;
      RETURN NEXT;
    END LOOP;
  END LOOP;
END
$$;

-- Leaves groups, or the queues of their locks. The outcomes are `held`, `lost` and `locked`.
CREATE OR REPLACE FUNCTION lock_runtime.release_members(keys text[], tokens text[], may_wait boolean[])
RETURNS TABLE (claimant text, outcome text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
SET lock_timeout = '200ms' AS $$
DECLARE
  batch record;
  held lock_runtime.lease;
  own_group text;
BEGIN
  PERFORM lock_runtime.authorize();
  SET LOCAL synchronous_commit = off;
  FOR batch IN
    SELECT key, array_agg(token) AS tokens, bool_or(may_wait[n]) AS may_wait
    FROM unnest(keys, tokens) WITH ORDINALITY AS request (key, token, n) GROUP BY key ORDER BY key COLLATE "C"
  LOOP
    held := lock_runtime.lock_lease(batch.key, batch.may_wait);
    IF held.key IS NULL AND EXISTS (SELECT FROM lock_runtime.lease WHERE key = batch.key) THEN
      RETURN QUERY SELECT unnest(batch.tokens), 'locked';
      CONTINUE;
    END IF;
    own_group := lock_runtime.group_of(held);
    DELETE FROM lock_runtime.waiter WHERE token = ANY (batch.tokens);
    FOREACH claimant IN ARRAY batch.tokens LOOP
      DELETE FROM lock_runtime.member WHERE token = claimant AND key = batch.key
      RETURNING CASE WHEN group_token = own_group AND expires_at > clock_timestamp() THEN 'held' END INTO outcome;
      outcome := coalesce(outcome, 'lost');
      RETURN NEXT;
    END LOOP;
    IF own_group IS NOT NULL THEN
      PERFORM lock_runtime.update_group(batch.key, own_group, NULL, NULL, NULL);
    -- A plain holder hands over a plain lease.
    ELSIF held.token = ANY (batch.tokens) OR held.expires_at <= clock_timestamp() THEN
      PERFORM lock_runtime.leave(batch.key, held.token, NULL, false, false);
    END IF;
  END LOOP;
END
$$;

-- Returns the members of the group that holds a lock.
CREATE OR REPLACE FUNCTION lock_runtime.members(wanted text)
RETURNS TABLE (holder text, left_ms bigint, permits integer)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT token, ceil(extract(epoch FROM expires_at - clock_timestamp()) * 1000)::bigint, permits
  FROM lock_runtime.member
  WHERE group_token = (SELECT lock_runtime.group_of(lease) FROM lock_runtime.lease WHERE key = wanted)
    AND expires_at > clock_timestamp()
  ORDER BY expires_at
$$;

-- A new function gets the owner and the privileges of its predecessor, whichever role runs this, and whatever the
-- default privileges are.
DECLARE
  added record;
  grantee_name text;
BEGIN
  FOR added IN
    SELECT new.oid::regprocedure AS name, old.proowner::regrole AS owner,
      coalesce(old.proacl, acldefault('f', old.proowner)) AS privileges
    FROM (VALUES
      ('acquire_all', '{acquire_members, join_group, update_group, admit, put_member, new_group, flush}'::name[]),
      ('contend', '{dequeue, is_closed}'),
      ('renew_all', '{renew_members, await_leases}'),
      ('release_all', '{release_members, write_records, purge}'),
      ('inspect', '{members, group_of, first_deadline, read_records}')
    ) AS succession (predecessor, successors)
    JOIN pg_proc AS old ON old.proname = predecessor AND old.pronamespace = to_regnamespace('lock_runtime')
    JOIN pg_proc AS new ON new.proname = ANY (successors) AND new.pronamespace = old.pronamespace
  LOOP
    EXECUTE format('ALTER FUNCTION %s OWNER TO %s', added.name, added.owner);
    EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', added.name);
    FOR grantee_name IN
      SELECT coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') FROM aclexplode(added.privileges)
    LOOP
      EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO %s', added.name, grantee_name);
    END LOOP;
  END LOOP;
END;

CREATE OR REPLACE FUNCTION lock_runtime.version() RETURNS integer
LANGUAGE sql IMMUTABLE AS 'SELECT 5';
END IF;
END
$migrations$;
