-- Returns a line for each fact about the schema `lock_runtime`, so that two databases can be compared.
--
-- Two differences have no effect, and are left out: comments and the amount of white space in the body of a function,
-- and whether the default privileges are spelled out.
WITH
  namespace AS (SELECT * FROM pg_namespace WHERE nspname = 'lock_runtime'),
  relation AS (SELECT * FROM pg_class WHERE relnamespace = (SELECT oid FROM namespace)),
  routine AS (SELECT * FROM pg_proc WHERE pronamespace = (SELECT oid FROM namespace)),
  object (catalog, id, owner, acl) AS (
    SELECT tableoid, oid, nspowner, coalesce(nspacl, acldefault('n', nspowner)) FROM pg_namespace
    WHERE oid IN (SELECT oid FROM namespace)
    UNION ALL
    SELECT 'pg_class'::regclass, oid, relowner,
      coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner))
    FROM relation
    UNION ALL
    SELECT 'pg_proc'::regclass, oid, proowner, coalesce(proacl, acldefault('f', proowner)) FROM routine
  )
SELECT format(
  '%s: owner %s, privileges %s, comment %L', pg_describe_object(catalog, id, 0), owner::regrole,
  ARRAY(SELECT item::text FROM unnest(acl) AS item ORDER BY 1),
  (SELECT description FROM pg_description WHERE (classoid, objoid, objsubid) = (catalog, id, 0))
)
FROM object
UNION ALL
SELECT format('relation %s: %s', relname, (relkind, relpersistence, reloptions, relreplident, relrowsecurity))
FROM relation
UNION ALL
SELECT format(
  'column %s.%s: %s', relname, attname,
  (
    attnum, format_type(atttypid, atttypmod), attnotnull, attidentity, attcollation, attstorage, attoptions, attacl,
    pg_get_expr(adbin, adrelid), col_description(attrelid, attnum)
  )
)
FROM relation JOIN pg_attribute ON attrelid = relation.oid AND attnum > 0
  LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
UNION ALL
SELECT format('constraint %s: %s', conname, pg_get_constraintdef(oid))
FROM pg_constraint WHERE conrelid IN (SELECT oid FROM relation)
UNION ALL
SELECT format('index: %s', pg_get_indexdef(oid)) FROM relation WHERE relkind = 'i'
UNION ALL
SELECT format('sequence %s: %s', sequencename, (data_type, start_value, min_value, max_value, increment_by, cache_size))
FROM pg_sequences WHERE schemaname = 'lock_runtime'
UNION ALL
-- The definition includes the parameters, the volatility, `SECURITY DEFINER` and the settings.
SELECT format('function: %s', regexp_replace(pg_get_functiondef(oid), '(\s|--[^\n]*)+', ' ', 'g')) FROM routine;
