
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
