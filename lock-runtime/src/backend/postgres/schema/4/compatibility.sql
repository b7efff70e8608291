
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
