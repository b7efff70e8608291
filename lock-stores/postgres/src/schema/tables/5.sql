-- The tables of version 5: groups of holders, and the records of `once`.
--
-- The step looks for its table, and not at `installed`. An operator who runs the script of version 3 again sets the
-- version back to 3, while these tables exist and are in use.
IF to_regclass('lock_runtime.member') IS NULL THEN
  -- The holders and waiters of locks with `permits` or `shared`. A function locks the row of the lease before it
  -- changes that lock's group.
  CREATE TABLE lock_runtime.member (
    key text NOT NULL,
    token text PRIMARY KEY,
    permits integer, -- null for `shared`, which has no limit
    group_token text, -- the token of the group's lease, or null for a waiter
    expires_at timestamptz NOT NULL
  );
  -- These find the first and the last deadline, and the smallest limit, without reading the whole group.
  CREATE INDEX ON lock_runtime.member (group_token, expires_at);
  CREATE INDEX ON lock_runtime.member (group_token, permits) WHERE permits IS NOT NULL;

  -- The records of `once`.
  CREATE TABLE lock_runtime.done (
    key text PRIMARY KEY,
    expires_at timestamptz NOT NULL
  );
  CREATE INDEX ON lock_runtime.done (expires_at); -- for `purge`

  -- Its value means nothing. `flush` sets it in order to write to the log.
  CREATE SEQUENCE lock_runtime.flush_mark;
END IF;
