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
