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
