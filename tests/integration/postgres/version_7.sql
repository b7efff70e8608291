-- Creates or upgrades the schema `lock_runtime`, in which `postgres://` keeps its locks. The script can run at any
-- time, also while locks are held and older processes work. It does nothing if the database has this version or a later
-- one.
--
-- The functions run with the rights of their owner, so applications need no more than
--   GRANT USAGE ON SCHEMA lock_runtime TO app;
--
-- The script is one statement, so it takes effect as a whole or not at all. It adds the tables that the database lacks,
-- replaces all functions, and passes the existing owners and privileges on to what it has added.
DO $migrations$
DECLARE
  target constant integer := 7; -- the version that this script installs
  installed integer := 0;
  old_functions oid[];
  old_tables oid[];
BEGIN
-- The functions set `plan_cache_mode`. An older server would only report that it does not know that name.
IF current_setting('server_version_num')::integer < 120000 THEN
  RAISE feature_not_supported
  USING MESSAGE = 'locks need PostgreSQL 12 or later, and this server has ' || current_setting('server_version');
END IF;

-- Two scripts at once would fail on each other's changes. The script of every version takes this lock before any other,
-- so they cannot deadlock either.
PERFORM pg_advisory_xact_lock(7523846123);
-- Another process may have installed the schema while this one waited. Waiting for an advisory lock does not refresh
-- the session's cache of the catalog, but opening a table does.
PERFORM FROM pg_catalog.pg_proc LIMIT 1;

-- `IF NOT EXISTS` would need the right to create a schema even if it exists.
IF to_regnamespace('lock_runtime') IS NULL THEN
  CREATE SCHEMA lock_runtime;
END IF;
IF to_regprocedure('lock_runtime.version()') IS NOT NULL THEN
  installed := lock_runtime.version();
END IF;
-- During a rolling upgrade, an older process must not put its functions back.
IF installed >= target THEN
  RETURN;
END IF;

-- What exists now keeps its owner and its privileges. The end of the script sets those of everything else.
old_functions := ARRAY(SELECT oid FROM pg_proc WHERE pronamespace = to_regnamespace('lock_runtime'));
old_tables := ARRAY(SELECT oid FROM pg_class WHERE relnamespace = to_regnamespace('lock_runtime'));

-- The tables of version 3, the first that was released: leases, their queues, and fences.
--
-- An upgrade from version 3 or later skips this step, because the tables exist. The condition is no safeguard: with
-- `IF NOT EXISTS`, running the step again would change nothing.
IF installed < 3 THEN
  -- The locks that are held, or kept for `min_hold`. A free lock has no row, or an expired one.
  --
  -- `expires_at` has no index, and the pages have spare room, so that a renewal writes to no index.
  CREATE TABLE IF NOT EXISTS lock_runtime.lease (
    key text PRIMARY KEY,
    -- `hold` locks the row `FOR KEY SHARE`, which blocks changes of unique columns only. So because the token is
    -- unique, such a transaction blocks a change of the holder, and lets renewals pass.
    token text NOT NULL UNIQUE,
    fence bigint,
    expires_at timestamptz NOT NULL,
    is_released boolean NOT NULL DEFAULT false -- the holder has left, and the row stays for `min_hold`
  ) WITH (fillfactor = 70);

  -- The clients that wait for a lock. A function locks the row of the lease before it changes that lock's queue.
  CREATE TABLE IF NOT EXISTS lock_runtime.waiter (
    key text NOT NULL,
    place bigint GENERATED ALWAYS AS IDENTITY, -- the order of arrival
    token text NOT NULL UNIQUE,
    channel text NOT NULL, -- where the waiter's manager listens for notifications
    poll_ms bigint NOT NULL, -- half the duration of a hand-over to this waiter; see `contend`
    alive_until timestamptz NOT NULL, -- a waiter that has not polled again by then counts as dead
    PRIMARY KEY (key, place)
  );

  -- The last fence of the locks that share a slot. A fence has to outlive its lease, so a row for each key could
  -- never be deleted. Keys are hashed to 1,024 slots instead.
  CREATE TABLE IF NOT EXISTS lock_runtime.fence (
    slot integer PRIMARY KEY,
    last bigint NOT NULL
  ) WITH (fillfactor = 50);
END IF;

-- The tables of version 5: groups of holders, and the records of `once`. Version 4 changed functions only.
--
-- The step looks for its table, and not at `installed`. An operator who runs the script of version 3 again sets the
-- version back to 3, while these tables exist and are in use.
IF to_regclass('lock_runtime.member') IS NULL THEN
  -- The holders and waiters of locks with `permits` or `shared`. A function locks the row of the lease before it
  -- changes that lock's group.
  CREATE TABLE lock_runtime.member (
    key text NOT NULL,
    token text PRIMARY KEY,
    permits integer, -- null for `shared`, which has no limit
    group_token text, -- the token of the group's lease, or null for a waiter
    expires_at timestamptz NOT NULL
  );
  -- These find the first and the last deadline, and the smallest limit, without reading the whole group.
  CREATE INDEX ON lock_runtime.member (group_token, expires_at);
  CREATE INDEX ON lock_runtime.member (group_token, permits) WHERE permits IS NOT NULL;

  -- The records of `once`.
  CREATE TABLE lock_runtime.done (
    key text PRIMARY KEY,
    expires_at timestamptz NOT NULL
  );
  CREATE INDEX ON lock_runtime.done (expires_at); -- for `purge`

  -- Its value means nothing. `flush` sets it in order to write to the log.
  CREATE SEQUENCE lock_runtime.flush_mark;
END IF;

-- The table of version 6: the values of `replay`. A column of `done` would need a lock on that table for the upgrade, and
-- would show the application's data to every role that may read the records.
IF to_regclass('lock_runtime.done_value') IS NULL THEN
  CREATE TABLE lock_runtime.done_value (
    key text PRIMARY KEY,
    -- That of its row in `done`. The value belongs to a record only while the two are equal.
    expires_at timestamptz NOT NULL,
    json bytea NOT NULL -- not `text`, because the encoding of the database may lack some of its characters
  );
END IF;

-- The rules that all functions follow, and the helpers that they share.
--
-- Batches. A function that clients call serves many requests, which it takes as parallel arrays. It returns a row for
-- each, with the columns `claimant` and `outcome`. It must not wait long for one key, because the whole batch would
-- wait. So if another transaction has locked the row of a lease, the outcome is `locked`, and the client repeats that
-- request.
--
-- Lock order. To avoid deadlocks, a batch inserts new leases in the order of their keys, then locks existing leases,
-- and then locks fence slots in the order of their numbers. Waits for existing leases follow no single order, and are
-- short instead: see `lock_lease`.
--
-- Settings. The functions that clients call carry these settings, and the helpers inherit them:
-- - `SECURITY DEFINER`, so that applications need no privileges on the tables. The fixed `search_path` keeps a caller
--   from slipping in objects of its own, which would run with the owner's rights.
-- - Index scans only, planned once. The tables go from empty to large within seconds, so their statistics mislead the
--   planner into reading a whole table for each request. Any join but a nested loop would do that too.
-- - No JIT. If a database has turned off a kind of plan that a statement needs, the planner gives that statement a huge
--   cost. The server would then compile it at each call, which takes hundreds of milliseconds.
--
-- Names. A parameter with the name of a column would be ambiguous, so the functions use other words. They cannot be
-- renamed: clients read columns by name, and `CREATE OR REPLACE` refuses a new name for a parameter.
--   wanted    a key
--   claimant  the token of a request
--   seat      the `place` of a waiter
--   number    a fence
--   inbox     the channel on which the caller's manager listens
--   keeper    the process id of a backend whose transaction keeps a lock (see `hold`)

-- Fails for a role that reaches the schema only through `pg_read_all_data`. That role has `USAGE` on every schema, and
-- `PUBLIC` may execute functions by default, so a reporting user could otherwise take and release locks.
CREATE OR REPLACE FUNCTION lock_runtime.authorize() RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
  -- `current_user` would be the owner of the function.
  caller name := coalesce(nullif(current_setting('role'), 'none'), session_user);
BEGIN
  -- A caller that may delete leases directly, such as a superuser, gains nothing from the functions and needs no check.
  IF pg_has_role(caller, to_regrole('pg_read_all_data'), 'USAGE')
    AND NOT has_table_privilege(caller, 'lock_runtime.lease', 'DELETE')
  THEN
    -- Look for a real grant of `USAGE`, to a role of the caller or to `PUBLIC` (grantee 0). `has_schema_privilege`
    -- cannot tell, because it is true for every member of `pg_read_all_data`.
    PERFORM FROM pg_namespace, aclexplode(coalesce(nspacl, acldefault('n', nspowner)))
    WHERE nspname = 'lock_runtime' AND privilege_type = 'USAGE'
      AND (grantee = 0 OR pg_has_role(caller, grantee, 'USAGE'));
    IF NOT FOUND THEN
      RAISE insufficient_privilege USING MESSAGE = 'permission denied to change locks';
    END IF;
  END IF;
END
$$;

-- Makes the commit wait for the disk and for synchronous standbys, whatever the database's default is. Otherwise, a
-- crash could undo a grant that its holder already relies on.
CREATE OR REPLACE FUNCTION lock_runtime.commit_durably() RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
  IF current_setting('synchronous_commit') IN ('off', 'local') THEN
    SET LOCAL synchronous_commit = on;
  END IF;
  -- If the wait for a standby is cancelled, the commit succeeds with a warning. The client has to see that warning.
  IF current_setting('client_min_messages') = 'error' THEN
    SET LOCAL client_min_messages = warning;
  END IF;
END
$$;

-- Locks the row of a lease, and returns it. Returns null if there is no row, or if another transaction has locked it. A
-- transaction that has called `hold` does not count, because `FOR NO KEY UPDATE` does not conflict with it.
--
-- With `may_wait`, it waits up to 25 ms, which is about as long as a request of another client takes.
CREATE OR REPLACE FUNCTION lock_runtime.lock_lease(wanted text, may_wait boolean) RETURNS lock_runtime.lease
LANGUAGE plpgsql SET lock_timeout = '25ms' AS $$
DECLARE
  held lock_runtime.lease;
BEGIN
  SELECT * INTO held FROM lock_runtime.lease WHERE key = wanted FOR NO KEY UPDATE SKIP LOCKED;
  -- Wait only in the first 25 ms of the statement. Otherwise, a batch with many locked rows would add up their waits.
  IF NOT FOUND AND may_wait AND clock_timestamp() < statement_timestamp() + interval '25 ms' THEN
    -- Only the wait stands in a block with a handler, because such a block costs a subtransaction.
    BEGIN
      SELECT * INTO held FROM lock_runtime.lease WHERE key = wanted FOR NO KEY UPDATE;
    EXCEPTION WHEN lock_not_available THEN
      RETURN NULL;
    END;
  END IF;
  RETURN held;
END
$$;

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

-- Renewing plain leases. The client first renews the rows that are not locked. For the others, it calls again with
-- `may_wait`, and passes the keys through `await_leases`.

-- Renews leases. The outcomes are `held`, `lost` and `locked`. An expired lease is `lost` even if no other client has
-- taken the lock. The commit is durable, because the holder relies on the new deadline.
CREATE OR REPLACE FUNCTION lock_runtime.renew_all(keys text[], tokens text[], ttls_ms bigint[], may_wait boolean)
RETURNS TABLE (claimant text, outcome text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
AS $$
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
      -- `IS NOT DISTINCT FROM` cannot use an index, so the planner has to take the one on tokens. While an old snapshot
      -- exists, the index on keys has an entry for each earlier holder of the lock.
      WHERE token = batch.token AND key IS NOT DISTINCT FROM batch.key
        AND NOT is_released AND expires_at > clock_timestamp()
      FOR NO KEY UPDATE SKIP LOCKED
    ) AS held
    WHERE lease.ctid = held.ctid
    RETURNING lease.token
  )
  SELECT token, 'held' FROM renewed
  UNION ALL
  -- A lease that was not renewed but still lasts was skipped because of a row lock, and is not lost.
  SELECT token, coalesce((
    SELECT 'locked' FROM lock_runtime.lease
    WHERE token = rest.token AND NOT is_released AND expires_at > clock_timestamp()
  ), 'lost')
  FROM (SELECT unnest(tokens) EXCEPT SELECT token FROM renewed) AS rest (token);
END
$$;

-- Locks as many rows of leases as it can within `wait_ms`. When many clients ask for a key at once, a renewal has to
-- outwait their batches, and `lock_lease` gives up too early for that.
--
-- It returns the keys unchanged. As an argument of `renew_all` or `renew_members`, it thus runs before that function,
-- in the same statement.
CREATE OR REPLACE FUNCTION lock_runtime.await_leases(keys text[], wait_ms bigint) RETURNS text[]
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
SET lock_timeout = '200ms' AS $$
DECLARE
  wanted text;
  left_ms bigint;
BEGIN
  PERFORM lock_runtime.authorize();
  FOR wanted IN SELECT DISTINCT key COLLATE "C" FROM unnest(keys) AS key ORDER BY 1 LOOP
    left_ms := wait_ms - extract(epoch FROM clock_timestamp() - statement_timestamp()) * 1000;
    -- A `lock_timeout` of 0 would mean no limit.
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

-- Transactions that rely on a lease. Applications call `hold` themselves, on their own connections.

-- Fails unless the token holds the lock. Until the caller's transaction has ended, no other client gets the lock, even
-- if the lease runs out.
CREATE OR REPLACE FUNCTION lock_runtime.hold(wanted text, claimant text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
  holds integer := coalesce(nullif(current_setting('lock_runtime.holds', true), ''), '0');
BEGIN
  PERFORM lock_runtime.authorize();
  -- This weakest row lock blocks a change of the token and the deletion of the row, but not a renewal.
  PERFORM FROM lock_runtime.lease
  WHERE key = wanted AND token = claimant AND NOT is_released AND expires_at > clock_timestamp()
  FOR KEY SHARE;
  IF NOT FOUND THEN
    RAISE EXCEPTION 'the lock % is no longer held', quote_literal(wanted) USING ERRCODE = 'LK001';
  END IF;
  -- `pg_locks` shows no row locks, so an advisory lock marks the transaction for `keeper`. Advisory locks fill a table
  -- of fixed size that the whole server shares, so a transaction marks only its first 16 locks.
  IF holds < 16 THEN
    PERFORM pg_try_advisory_xact_lock_shared(hashtextextended(claimant, 0)),
      set_config('lock_runtime.holds', (holds + 1)::text, true);
  END IF;
END
$$;

-- Returns the process id of a backend whose transaction `hold` has marked for a token, or null. `pg_locks` shows the 64
-- bits of an advisory lock in two columns.
CREATE OR REPLACE FUNCTION lock_runtime.keeper(claimant text) RETURNS integer
LANGUAGE sql AS $$
  SELECT min(pid) FROM pg_locks
  WHERE locktype = 'advisory' AND ((classid::bigint << 32) | objid::bigint) = hashtextextended(claimant, 0)
$$;

-- The group of a lock with `permits` or `shared`: which clients it admits, and how long it lasts. The requests of
-- clients, which use these helpers, follow in the next part.
--
-- A group holds the lock as one row of `lease`, under a token of its own, until the last deadline of a member. So plain
-- requests, also those of older processes, see an ordinary holder and wait for it. The members are the rows of `member`
-- with that token as their `group_token`. They count only while the lease lasts, so releasing the lease revokes all of
-- them.
--
-- Each request has a limit: 1 for a plain lock, its `permits`, or null for `shared`. The number of holders never
-- exceeds the smallest limit among them. `least` ignores nulls, so `shared` never lowers a limit.

-- Returns a token for a group. It has the format of a client's token, with zeros in the part that names a process.
--
-- The rest is the time in microseconds and a random number, because PostgreSQL 12 lacks `gen_random_uuid`.
CREATE OR REPLACE FUNCTION lock_runtime.new_group() RETURNS text
LANGUAGE sql AS $$
  SELECT '000000000000-' || lpad(to_hex((extract(epoch FROM clock_timestamp()) * 1000000)::bigint), 16, '0')
    || lpad(to_hex((random() * 2 ^ 62)::bigint), 16, '0')
$$;

-- Returns the earliest deadline among the members of a group, or null if it has none.
CREATE OR REPLACE FUNCTION lock_runtime.first_deadline(own_group text) RETURNS timestamptz
LANGUAGE plpgsql AS $$
BEGIN
  RETURN (SELECT expires_at FROM lock_runtime.member WHERE group_token = own_group ORDER BY expires_at LIMIT 1);
END
$$;

-- Returns the token of a lease if the lease still lasts and belongs to a group, and null otherwise.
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

-- Returns true if a lease certainly admits no new request with one of these limits. It only reads, so a full group can
-- refuse requests without a lock on its row. False means that the caller has to lock the row and find out.
--
-- `STABLE` makes all of its queries use the caller's snapshot, so they see the lease and its members at the same
-- moment.
CREATE OR REPLACE FUNCTION lock_runtime.is_closed(held lock_runtime.lease, limits integer[]) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
  deadline timestamptz := (
    SELECT expires_at FROM lock_runtime.member WHERE group_token = held.token ORDER BY expires_at LIMIT 1
  );
  head lock_runtime.waiter;
  smallest integer;
BEGIN
  -- An expired member or lease may have made room.
  IF least(held.expires_at, deadline) <= clock_timestamp() THEN
    RETURN false;
  ELSIF deadline IS NULL THEN
    -- A plain lease admits no other holder, unless it was handed over to a waiter with `permits` or `shared`.
    RETURN NOT EXISTS (SELECT FROM lock_runtime.member WHERE token = held.token);
  END IF;
  SELECT * INTO head FROM lock_runtime.waiter WHERE key = held.key AND alive_until >= clock_timestamp()
  ORDER BY place LIMIT 1;
  -- A new request cannot pass the first waiter, so only that waiter's limit counts. A plain waiter has no row in
  -- `member`.
  IF FOUND THEN
    limits := coalesce((SELECT ARRAY[permits] FROM lock_runtime.member WHERE token = head.token), '{1}');
  END IF;
  -- If the request with the largest limit does not fit, none does.
  smallest := least(
    (SELECT permits FROM unnest(limits) AS permits ORDER BY permits DESC NULLS FIRST LIMIT 1),
    (SELECT permits FROM lock_runtime.member WHERE group_token = held.token AND permits IS NOT NULL ORDER BY 1 LIMIT 1)
  );
  RETURN smallest IS NOT NULL
    AND EXISTS (SELECT FROM lock_runtime.member WHERE group_token = held.token OFFSET smallest - 1);
END
$$;

-- Records a member of a group. With null as the group, it records the limit of a waiter, for which `waiter` has no
-- column.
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

-- Admits the waiters in order, and then the new requests, until one does not fit. Stopping there keeps a stream of
-- readers from starving a writer. Returns the admitted tokens among `tokens`.
--
-- Any other admitted waiter is notified, and has as long to confirm as after `hand_over`.
CREATE OR REPLACE FUNCTION lock_runtime.admit(
  wanted text, own_group text, tokens text[], ttls_ms bigint[], limits integer[]
) RETURNS text[]
LANGUAGE plpgsql AS $$
DECLARE
  smallest integer := (
    SELECT permits FROM lock_runtime.member WHERE group_token = own_group AND permits IS NOT NULL
    ORDER BY permits LIMIT 1
  );
  -- Counted only once there is a limit, because a `shared` group may be very large.
  holders bigint;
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
    -- This bounds the time for which the row stays locked. The confirmations of these waiters admit the next ones.
    LIMIT 512
  LOOP
    -- A dead waiter is not admitted, only removed from the queue.
    IF candidate.request IS NOT NULL OR candidate.alive_until >= clock_timestamp() THEN
      smallest := least(smallest, candidate.permits);
      IF smallest IS NOT NULL AND holders IS NULL THEN
        SELECT count(*) INTO holders
        FROM (SELECT FROM lock_runtime.member WHERE group_token = own_group LIMIT smallest) AS counted;
      END IF;
      -- A plain waiter never joins a group, not even an empty one. It gets a lease of its own from `hand_over`.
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

-- Brings a group up to date: drops the expired members, renews the members among `tokens`, and admits others. The
-- caller has locked the row of the lease. Returns the tokens that now hold the lock.
--   own_group  null if the lock has no group, in which case nothing happens
--   limits     null for a renewal, which must not admit a token that has lost its membership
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
  -- `IS NOT DISTINCT FROM` cannot use an index, which keeps the planner from reading the whole group.
  WITH renewed AS (
    UPDATE lock_runtime.member SET expires_at = moment + ttls_ms[array_position(tokens, token)] * interval '1 ms'
    WHERE token = ANY (tokens) AND group_token IS NOT DISTINCT FROM own_group
    RETURNING token
  )
  SELECT ARRAY(SELECT token FROM renewed) INTO granted;
  granted := granted
    || lock_runtime.admit(wanted, own_group, CASE WHEN limits IS NOT NULL THEN tokens END, ttls_ms, limits);

  -- The lease has to last as long as any member, or a plain request could take the lock beside it. Without members, it
  -- is released, and passes to the first waiter.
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

-- The requests for locks with `permits` or `shared`.
--
-- All members of a group need the row of its lease, so that row must not stay locked while a commit waits for the disk.
-- These requests therefore commit asynchronously. The client trusts a grant or a renewal only after it has called
-- `flush` in the next transaction of the same backend.

-- Makes all earlier commits durable. A commit waits for the disk only if its transaction has written to the log, which
-- `setval` does without locking a row.
CREATE OR REPLACE FUNCTION lock_runtime.flush() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
  PERFORM lock_runtime.authorize(), lock_runtime.commit_durably(), setval('lock_runtime.flush_mark', 1);
END
$$;

-- Joins groups, or the queues of their locks, with the outcomes of `acquire_all`. The requests for one key are served
-- together, so that its group is brought up to date once.
CREATE OR REPLACE FUNCTION lock_runtime.acquire_members(
  keys text[], tokens text[], may_wait boolean[], ttls_ms bigint[], limits integer[], intervals_ms bigint[], inbox text
) RETURNS TABLE (
  claimant text, outcome text, holder text, free_in_ms bigint, seat bigint, poll_in_ms bigint, number bigint,
  keeper integer
)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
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

-- Serves the requests for one lock. A request that no group admits contends as a plain one, and starts a group if it
-- gets the lock.
CREATE OR REPLACE FUNCTION lock_runtime.join_group(
  wanted text, tokens text[], may_wait boolean, ttls_ms bigint[], limits integer[], intervals_ms bigint[], inbox text
) RETURNS TABLE (claimant text, outcome text, holder text, free_in_ms bigint, seat bigint, poll_in_ms bigint)
LANGUAGE plpgsql AS $$
DECLARE
  -- The requests that write even if they are not admitted: they join the queue, or have rows to remove.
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
  -- If possible, refuse without locking the row, which the members need for their renewals.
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
    -- If the lock is free, start an empty group. `update_group` admits its members, and sets the real deadline.
    INSERT INTO lock_runtime.lease (key, token, expires_at)
    SELECT wanted, lock_runtime.new_group(), clock_timestamp()
    WHERE NOT EXISTS (SELECT FROM lock_runtime.lease WHERE key = wanted)
    ON CONFLICT (key) DO NOTHING
    RETURNING token INTO own_group;
    IF NOT FOUND THEN
      -- The row exists, and another transaction has it. This call only builds the reply `locked`.
      RETURN QUERY
      SELECT unnest(tokens), *
      FROM lock_runtime.contend(wanted, NULL, 0, 0, inbox, may_lock => false, may_wait => false);
      RETURN;
    END IF;
  ELSIF own_group IS NULL AND held.expires_at > clock_timestamp() AND NOT held.is_released THEN
    -- `hand_over` always writes a plain lease, even for a waiter with `permits` or `shared`. If such a waiter has the
    -- lease, turn it into a group now, so that others can join before that waiter has confirmed.
    UPDATE lock_runtime.member SET group_token = lock_runtime.new_group(), expires_at = held.expires_at
    WHERE token = held.token RETURNING group_token INTO own_group;
    UPDATE lock_runtime.lease SET token = own_group WHERE token = held.token AND own_group IS NOT NULL;
  END IF;

  granted := lock_runtime.update_group(wanted, own_group, tokens, ttls_ms, limits);
  FOR n IN 1..cardinality(tokens) LOOP
    claimant := tokens[n];
    IF claimant = ANY (granted) THEN
      outcome := 'granted';
    -- The output variables still hold the reply to the previous request. If that was `busy`, a request that has nothing
    -- to write gets the same reply, without another call of `contend`. The exception is the request whose token that
    -- reply names as `holder`: the lease is its own, so `contend` may grant it the lock.
    ELSIF outcome IS DISTINCT FROM 'busy' OR claimant = ANY (writing) OR claimant = holder THEN
      SELECT * INTO outcome, holder, free_in_ms, seat, poll_in_ms
      FROM lock_runtime.contend(wanted, claimant, ttls_ms[n], intervals_ms[n], inbox, true, false);
      IF outcome = 'granted' THEN
        -- The request has taken over a plain or expired lease. It becomes the first member of a new group, which the
        -- rest of the batch may join.
        own_group := lock_runtime.new_group();
        UPDATE lock_runtime.lease SET token = own_group WHERE token = claimant;
        PERFORM lock_runtime.put_member(wanted, claimant, limits[n], own_group, ttls_ms[n]);
        granted := lock_runtime.update_group(wanted, own_group, tokens[n + 1:], ttls_ms[n + 1:], limits[n + 1:]);
      ELSIF outcome = 'queued' THEN
        PERFORM lock_runtime.put_member(wanted, claimant, limits[n], NULL, 3 * poll_in_ms);
      ELSE
        DELETE FROM lock_runtime.member WHERE token = claimant;
      END IF;
      -- A permit may be free when the first member expires, long before the lease of the group does.
      IF holder = own_group AND free_in_ms IS NOT NULL THEN
        free_in_ms := extract(epoch FROM lock_runtime.first_deadline(own_group) - clock_timestamp()) * 1000;
      END IF;
    END IF;
    RETURN NEXT;
  END LOOP;
END
$$;

-- Renews the leases of members, with the outcomes of `renew_all`.
CREATE OR REPLACE FUNCTION lock_runtime.renew_members(keys text[], tokens text[], ttls_ms bigint[], may_wait boolean)
RETURNS TABLE (claimant text, outcome text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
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
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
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
    -- A token may belong to a waiter that gives up. Remove it before the lock passes on below. Without its row in
    -- `member`, it would count as a plain waiter: it would block the waiters behind it, and could be handed the lock.
    DELETE FROM lock_runtime.waiter WHERE token = ANY (batch.tokens);
    FOREACH claimant IN ARRAY batch.tokens LOOP
      -- If there was no lease to lock, a late acquire of this token may have begun a group since. Its member has to stay
      -- for the next release: no request can free a group without members before its lease is over. `purge` removes
      -- the members of a group that has ended.
      DELETE FROM lock_runtime.member WHERE token = claimant AND key = batch.key
        AND (held.key IS NOT NULL OR group_token IS NULL)
      RETURNING CASE WHEN group_token = own_group AND expires_at > clock_timestamp() THEN 'held' END INTO outcome;
      outcome := coalesce(outcome, 'lost');
      RETURN NEXT;
    END LOOP;
    IF own_group IS NOT NULL THEN
      PERFORM lock_runtime.update_group(batch.key, own_group, NULL, NULL, NULL);
    -- Without a group, there may still be a lease to pass on: a plain one that was handed over to one of these waiters,
    -- or an expired one.
    ELSIF held.token = ANY (batch.tokens) OR held.expires_at <= clock_timestamp() THEN
      PERFORM lock_runtime.leave(batch.key, held.token, NULL, false, false);
    END IF;
  END LOOP;
END
$$;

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

-- Looking at locks. These functions change nothing, so they also serve read-only roles and standbys.

-- Returns the holder of a lock, the time left of its lease, and its fence. Returns no row for a free lock. If the lease
-- is over and a transaction keeps the lock, `left_ms` is null.
CREATE OR REPLACE FUNCTION lock_runtime.inspect(wanted text)
RETURNS TABLE (holder text, left_ms bigint, number bigint, keeper integer)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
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
    -- `hold` does not mark every transaction, and an unmarked one shows only in an attempt to lock the row. The
    -- exception undoes that attempt, and the commit has no reason to wait for the disk. A read-only transaction cannot
    -- make the attempt, and reports the lock as free.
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

-- Returns the members of the group that holds a lock.
CREATE OR REPLACE FUNCTION lock_runtime.members(wanted text)
RETURNS TABLE (holder text, left_ms bigint, permits integer)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
  SELECT token, ceil(extract(epoch FROM expires_at - clock_timestamp()) * 1000)::bigint, permits
  FROM lock_runtime.member
  WHERE group_token = (SELECT lock_runtime.group_of(lease) FROM lock_runtime.lease WHERE key = wanted)
    AND expires_at > clock_timestamp()
  ORDER BY expires_at
$$;

-- Returns the tokens of the live waiters for a lock, in order.
CREATE OR REPLACE FUNCTION lock_runtime.waiters(wanted text) RETURNS SETOF text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
  SELECT token FROM lock_runtime.waiter WHERE key = wanted AND alive_until >= clock_timestamp() ORDER BY place
$$;

-- Returns the keys of the locks that are held, or that a transaction may keep.
CREATE OR REPLACE FUNCTION lock_runtime.keys(prefix text) RETURNS SETOF text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
  free text[];
BEGIN
  -- As in `inspect`, an expired lease is free if its row can be locked, and the exception undoes the locks. A row whose
  -- `xmax` is 0 is locked by no transaction, and needs no attempt.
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

-- Goes through the thousand records after the key `previous`, and returns those that begin with `prefix`, in order. The
-- last row is always the end of that page, with a null `left_ms` if it is not wanted, and the caller goes on from it.
-- The index cannot find a prefix, because in most collations the keys with a prefix do not stand together.
CREATE OR REPLACE FUNCTION lock_runtime.list_records(prefix text, previous text)
RETURNS TABLE (name text, left_ms bigint)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
  WITH page AS (
    SELECT key, expires_at, starts_with(key, prefix) AND expires_at > statement_timestamp() AS is_wanted
    FROM lock_runtime.done WHERE key > previous ORDER BY key LIMIT 1000
  )
  SELECT key, CASE WHEN is_wanted THEN ceil(extract(epoch FROM expires_at - statement_timestamp()) * 1000)::bigint END
  FROM page WHERE is_wanted OR key = (SELECT max(key) FROM page) ORDER BY key
$$;

-- Deleting expired rows. Exclusion does not depend on it, because every function checks the deadlines itself. It keeps
-- the tables from growing with keys that are never used again. Each call does a bounded amount of work, because lock
-- requests wait behind it on the same connection.

-- Goes through a thousand leases from `first_key` on, and deletes the expired ones with their queues. Returns the key
-- at which to go on, or null at the end. A lease with a live waiter stays: without the row, a new request would pass
-- the queue.
CREATE OR REPLACE FUNCTION lock_runtime.sweep(first_key text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
SET lock_timeout = '25ms' AS $$
DECLARE
  page tid[] := ARRAY(SELECT ctid FROM lock_runtime.lease WHERE key >= first_key ORDER BY key LIMIT 1000);
  next_key text := (SELECT key FROM lock_runtime.lease WHERE key >= first_key ORDER BY key OFFSET 1000 LIMIT 1);
  expired tid[];
BEGIN
  PERFORM lock_runtime.authorize();
  SET LOCAL synchronous_commit = off;
  -- Locking and deleting are two statements for the same reason as in `release_all`. `SKIP LOCKED` also spares the
  -- leases that a transaction keeps.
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

-- Deletes up to a thousand expired members and a thousand expired records, and returns whether there may be more. It
-- allows sequential scans, because no index of `member` begins with `expires_at`.
CREATE OR REPLACE FUNCTION lock_runtime.purge() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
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
  WITH deleted AS (DELETE FROM lock_runtime.done WHERE ctid = ANY (records) RETURNING key)
  DELETE FROM lock_runtime.done_value WHERE key = ANY (ARRAY(SELECT key FROM deleted));
  RETURN 1000 IN (cardinality(members), cardinality(records));
END
$$;

-- What only processes of version 3 call: a function for each single request. They stay, so that those processes keep
-- working during a rolling upgrade. Operators also use `release` to free a lock by hand.
--
-- `acquire`, `renew` and `release` pass their request on to the current functions, so old and new processes follow one
-- protocol. Version 3 does not know the outcome `locked`, so they wait for a locked row instead.

-- Takes a lock, or joins its queue.
CREATE OR REPLACE FUNCTION lock_runtime.acquire(
  wanted text, claimant text, ttl_ms bigint, is_fenced boolean, interval_ms bigint, inbox text,
  OUT granted boolean, OUT number bigint, OUT holder text, OUT free_in_ms bigint, OUT seat bigint,
  OUT poll_in_ms bigint
)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
  durability text := current_setting('synchronous_commit');
BEGIN
  LOOP
    -- Version 3 expects a time even while a transaction keeps the lock, and gets 100 ms.
    SELECT reply.outcome = 'granted', reply.number, reply.holder,
      coalesce(reply.free_in_ms, CASE WHEN reply.outcome = 'busy' THEN 100 END), reply.seat, reply.poll_in_ms
    INTO granted, number, holder, free_in_ms, seat, poll_in_ms
    FROM lock_runtime.acquire_all(
      ARRAY[wanted], ARRAY[claimant], '{f}', ARRAY[ttl_ms], ARRAY[is_fenced], ARRAY[interval_ms], inbox,
      current_setting('lock_timeout')
    ) AS reply
    WHERE reply.outcome <> 'locked';
    EXIT WHEN FOUND;
    -- `acquire_all` has granted nothing, and has made the commit asynchronous. The next round may grant the lock.
    PERFORM set_config('synchronous_commit', durability, true);
    PERFORM FROM lock_runtime.lease WHERE key = wanted FOR NO KEY UPDATE;
  END LOOP;
END
$$;

-- Renews leases, and returns the tokens that still held their locks.
CREATE OR REPLACE FUNCTION lock_runtime.renew(keys text[], tokens text[], ttls_ms bigint[]) RETURNS SETOF text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
  PERFORM FROM lock_runtime.lease WHERE token = ANY (tokens) ORDER BY key COLLATE "C" FOR NO KEY UPDATE;
  RETURN QUERY SELECT claimant FROM lock_runtime.renew_all(keys, tokens, ttls_ms, false) WHERE outcome = 'held';
END
$$;

-- Releases a lock, or leaves its queue. Returns whether the token held the lock, or null if a transaction keeps it.
CREATE OR REPLACE FUNCTION lock_runtime.release(
  wanted text, claimant text, keep_ms bigint, is_evicted boolean
) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_nestloop = on SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
  PERFORM FROM lock_runtime.lease WHERE key = wanted FOR NO KEY UPDATE;
  RETURN (
    SELECT CASE outcome WHEN 'held' THEN true WHEN 'lost' THEN false END
    FROM lock_runtime.release_all(ARRAY[wanted], ARRAY[claimant], '{f}', ARRAY[keep_ms], ARRAY[is_evicted])
  );
END
$$;

-- Before version 3, `holder` returned other columns, which `CREATE OR REPLACE` cannot change.
IF installed < 3 THEN
  DROP FUNCTION IF EXISTS lock_runtime.holder(text);
END IF;

-- Returns the holder of a lock, the time left of its lease, and its fence if it has one.
CREATE OR REPLACE FUNCTION lock_runtime.holder(wanted text, OUT holder text, OUT left_ms bigint, OUT number bigint)
RETURNS SETOF record
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
  SELECT token, (extract(epoch FROM expires_at - clock_timestamp()) * 1000)::bigint, fence
  FROM lock_runtime.lease WHERE key = wanted AND expires_at > clock_timestamp()
$$;

-- Gives what this script has added the owner and the privileges of what was there before. The script may run as another
-- role than the first time, such as a superuser, and an operator may have taken `EXECUTE` away from `PUBLIC`. Without
-- this step, new functions would run with the superuser's rights, and be open to the wrong roles.
DECLARE
  succession record;
  added record;
  grantee_name text;
BEGIN
  -- A new function follows its predecessor: an older function that the same roles need. The rows are applied from
  -- the top, because a predecessor may itself have been added by this run.
  FOR succession IN
    SELECT * FROM (VALUES
      -- Added by version 4.
      ('acquire', '{acquire_all, contend, authorize, commit_durably, lock_lease}'::name[]),
      ('renew', '{renew_all}'),
      ('release', '{release_all, leave, sweep}'),
      ('holder', '{inspect, keeper}'),
      -- Added by version 5.
      ('acquire_all', '{acquire_members, join_group, update_group, admit, put_member, new_group, flush}'),
      ('contend', '{dequeue, is_closed}'),
      ('renew_all', '{renew_members, await_leases}'),
      ('release_all', '{release_members, write_records, purge}'),
      ('inspect', '{members, group_of, first_deadline, read_records}'),
      -- Added by version 6.
      ('keys', '{list_records}'),
      ('write_records', '{read_values, write_values}'),
      ('contend', '{measure_queue}')
    ) AS list (predecessor, successors)
  LOOP
    FOR added IN
      SELECT new.oid::regprocedure AS name, old.proowner::regrole AS owner,
        coalesce(old.proacl, acldefault('f', old.proowner)) AS privileges -- null stands for the defaults
      FROM pg_proc AS old JOIN pg_proc AS new USING (pronamespace)
      WHERE pronamespace = to_regnamespace('lock_runtime') AND old.proname = succession.predecessor
        AND new.proname = ANY (succession.successors) AND new.oid <> ALL (old_functions)
    LOOP
      EXECUTE format('ALTER FUNCTION %s OWNER TO %s', added.name, added.owner);
      EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', added.name);
      FOR grantee_name IN
        SELECT coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') FROM aclexplode(added.privileges)
      LOOP
        EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO %s', added.name, grantee_name);
      END LOOP;
    END LOOP;
  END LOOP;

  -- The functions run as their owner, so that role has to own the new tables and sequences. Existing tables are left
  -- alone: `ALTER TABLE` would wait for every open transaction that uses them, and all renewals would wait behind it.
  FOR added IN
    SELECT pg_class.oid::regclass AS name, proowner::regrole AS owner FROM pg_class, pg_proc
    WHERE relnamespace = to_regnamespace('lock_runtime') AND relkind IN ('r', 'S') AND pg_class.oid <> ALL (old_tables)
      AND pg_proc.oid = to_regproc('lock_runtime.acquire_all')
    ORDER BY relkind = 'S' -- the sequence of an identity column can change its owner only with its table
  LOOP
    EXECUTE format('ALTER TABLE %s OWNER TO %s', added.name, added.owner);
  END LOOP;
END;

-- Clients read the version when they connect, and choose their statements by it.
EXECUTE format(
  'CREATE OR REPLACE FUNCTION lock_runtime.version() RETURNS integer LANGUAGE sql IMMUTABLE AS %L',
  'SELECT ' || target
);
END
$migrations$;

