-- The tables of version 3: leases, their queues, and fences.
--
-- An upgrade from version 3 or later skips this step, because the tables exist. The condition is no safeguard: with
-- `IF NOT EXISTS`, running the step again would change nothing.
IF installed < 3 THEN
  -- The locks that are held, or kept for `min_hold`. A free lock has no row, or an expired one.
  --
  -- `expires_at` has no index, and the pages have spare room, so that a renewal writes to no index.
  CREATE TABLE IF NOT EXISTS lock_runtime.lease (
    key text PRIMARY KEY,
    -- `hold` locks the row `FOR KEY SHARE`, which blocks changes of unique columns only. So because the token is
    -- unique, such a transaction blocks a change of the holder, and lets renewals pass.
    token text NOT NULL UNIQUE,
    fence bigint,
    expires_at timestamptz NOT NULL,
    is_released boolean NOT NULL DEFAULT false -- the holder has left, and the row stays for `min_hold`
  ) WITH (fillfactor = 70);
  -- Fails if the table is somebody else's. The functions would only notice that when they are called.
  PERFORM key, token, fence, expires_at FROM lock_runtime.lease LIMIT 0;

  -- The clients that wait for a lock. A function locks the row of the lease before it changes that lock's queue.
  CREATE TABLE IF NOT EXISTS lock_runtime.waiter (
    key text NOT NULL,
    place bigint GENERATED ALWAYS AS IDENTITY, -- the order of arrival
    token text NOT NULL UNIQUE,
    channel text NOT NULL, -- where the waiter's manager listens for notifications
    poll_ms bigint NOT NULL, -- half the duration of a hand-over to this waiter; see `contend`
    alive_until timestamptz NOT NULL, -- a waiter that has not polled again by then counts as dead
    PRIMARY KEY (key, place)
  );

  -- The last fence of the locks that share a slot. A fence has to outlive its lease, so a row for each key could
  -- never be deleted. Keys are hashed to 1,024 slots instead.
  CREATE TABLE IF NOT EXISTS lock_runtime.fence (
    slot integer PRIMARY KEY,
    last bigint NOT NULL
  ) WITH (fillfactor = 50);
END IF;
