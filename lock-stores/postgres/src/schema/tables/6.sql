-- The table of version 6: the values of `replay`. A column of `done` would need a lock on that table for the upgrade, and
-- would show the application's data to every role that may read the records.
IF to_regclass('lock_runtime.done_value') IS NULL THEN
  CREATE TABLE lock_runtime.done_value (
    key text PRIMARY KEY,
    -- That of its row in `done`. The value belongs to a record only while the two are equal.
    expires_at timestamptz NOT NULL,
    json bytea NOT NULL -- not `text`, because the encoding of the database may lack some of its characters
  );
END IF;
