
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
