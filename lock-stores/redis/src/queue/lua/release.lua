-- Releases a lock and hands it over to the first waiter, or withdraws a token from the queue. A lock without waiters is
-- released by `unlock.lua` instead. Durations are in milliseconds.
--
-- KEYS   the lock, its queue, the hash of its waiters, and the fence counter
-- ARGV   token, keep, mode ('', 'abandoned' or 'revoked'), inbox, epoch, floor: see below
-- Reply  1 if the token held the lock, else 0
--
-- Steps
-- 1. An abandoned token leaves the queue. It may have been handed the lock meanwhile, so it goes on.
-- 2. A token that does not hold the lock never touches a running lease. At most, it passes a free lock on.
-- 3. With `min_hold`, keep the key.
-- 4. Without a live waiter, delete the key.
-- 5. If a gap for foreign clients is due, delete the key and open the gap.
-- 6. Otherwise hand the lock over.
local lock, queue, waiting = KEYS[1], KEYS[2], KEYS[3]
local token = ARGV[1]
local keep = ARGV[2] -- for how long the key is kept for `min_hold`; empty: not at all
-- The acquire was cancelled, or its outcome is unknown: the token may hold the lock, wait for it, or neither.
local is_abandoned = ARGV[3] == 'abandoned'
-- A forced release, which also ends `min_hold`.
local is_revoked = ARGV[3] == 'revoked'
local inbox = ARGV[4] -- the inbox of the caller's connection
local epoch, floor = ARGV[5], ARGV[6] -- for `next_fence`

-- A gap is due after hand-overs have followed each other for this long (see "Gaps" in `queue.lua`). The shorter time
-- applies while foreign clients are known to be present.
local CONTINUOUS, CONTINUOUS_WITH_OTHERS = 5000, 1000

local content = redis.pcall('GET', lock)
local holder, is_kept, is_marked
if content == token .. '!' then
  -- The usual case, which needs no pattern matching.
  holder, is_marked = token, true
elseif type(content) == 'string' then
  holder, is_kept, is_marked = parse_value(content)
elseif content and not string.find(content.err, 'WRONGTYPE') then
  return content -- a missing permission says nothing about the lock
end

-- Steps 1 and 2.
local has_left = is_abandoned and leave(queue, waiting, token)
if holder ~= token then
  -- The waiter that leaves may be the one that was about to take a free lock. Unless it passes the lock on, the lock is
  -- idle until the next waiter happens to poll.
  local passes_on = has_left and (not content or not lease_left(lock, is_marked))
  if not passes_on then
    if has_left and holder and string.sub(holder, 1, #GROUP) == GROUP then
      local _, now = clock()
      notify(first_waiter(queue, waiting, now, nil, inbox), ' free 0') -- the next waiter may fit now
    end
    return 0
  end
elseif is_kept and not is_revoked then
  -- A repeated release, after a lost reply. It must not start the time of `min_hold` again.
  return 1
end

-- Each reply "queued" marks the value, so without a mark the queue need not be read. An abandoned token may be passing
-- on a key that is absent, and so has no mark. It reads the clock only if there is a queue, so that a cancelled call
-- can also release its lock where scripts may not run `TIME`.
local now_us, now, first, since, others
if is_marked or is_abandoned and redis.pcall('EXISTS', queue) ~= 0 then
  now_us, now = clock()
  first, since, others = first_waiter(queue, waiting, now, nil, inbox)
end

-- The rest of step 2: the lock is free, or only its grace is left.
if holder ~= token then
  local poll_in = first and not content and poll_in_gap(waiting, now)
  if poll_in then
    notify(first, ' free ' .. poll_in)
  elseif first then
    hand_over(KEYS, first, not first.is_last, now_us, epoch, floor)
  elseif content then
    redis.call('DEL', lock)
  end
  return 0
end

-- Step 3. The `~` keeps a late renewal from prolonging the key. No release will follow, so the first waiter is told
-- when to poll.
if keep ~= '' then
  -- This write comes first. A server that is out of memory refuses `SET` only as the first write of a script.
  redis.call('PEXPIRE', lock, is_marked and keep + GRACE or keep)
  write_value(lock, token .. '~', keep, is_marked)
  notify(first, ' free ' .. keep)
  return 1
end

-- Step 4.
if not first then
  return free(lock, waiting, token)
end

-- Step 5. The next run of hand-overs counts from the end of the gap.
local limit = others and others > now and CONTINUOUS_WITH_OTHERS or CONTINUOUS
if since and now - since >= limit and not is_revoked then
  redis.call('DEL', lock) -- first, because a full server refuses `HSET` as the first write
  redis.call('HSET', waiting, 'since', now + GAP, 'turn', now + GAP)
  notify(first, ' free ' .. GAP_POLL)
  return 1
end

-- Step 6.
hand_over(KEYS, first, not first.is_last, now_us, epoch, floor)
-- This hand-over begins a run. A time in the future is from a gap that was cut short, or the clock has gone back.
-- While a cluster moves the slot, `HSET` fails if the hand-over has emptied the hash. A later one then sets `since`.
if (not since or since > now) and tonumber(redis.pcall('HSET', waiting, 'since', now)) then
  -- If the hand-over emptied the hash and the slot is not moving, `HSET` has just recreated the hash without an expiry.
  -- A queue that still exists gets the same expiry, because `join` reads only the hash's to decide when to renew both.
  redis.call('PEXPIRE', waiting, KEEP_QUEUE)
  if not first.is_last then
    redis.call('PEXPIRE', queue, KEEP_QUEUE)
  end
end
return 1
