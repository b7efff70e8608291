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
