-- Clients read the version when they connect, and choose their statements by it.
EXECUTE format(
  'CREATE OR REPLACE FUNCTION lock_runtime.version() RETURNS integer LANGUAGE sql IMMUTABLE AS %L',
  'SELECT ' || target
);
END
$migrations$;
