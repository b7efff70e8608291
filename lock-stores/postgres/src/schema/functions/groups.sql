-- The group of a lock with `permits` or `shared`: which clients it admits, and how long it lasts. The requests of
-- clients, which use these helpers, follow in the next part.
--
-- A group holds the lock as one row of `lease`, under a token of its own, until the last deadline of a member. So plain
-- requests see an ordinary holder and wait for it. The members are the rows of `member`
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
