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
