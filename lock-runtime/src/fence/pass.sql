INSERT INTO gates (resource, fence) SELECT $1, CAST($2 AS bigint) WHERE $2 > 0
ON CONFLICT (resource) DO UPDATE SET fence = excluded.fence WHERE gates.fence <= excluded.fence
RETURNING fence;
