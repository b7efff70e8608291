-- Takes a lock, or joins its queue. It is also a waiter's poll: a repeated call keeps the position in the queue, and
-- makes up for any lost message. Durations are in milliseconds. `../lua.rs` lists the shared functions before it.
--
-- KEYS  the lock, its queue, the hash of its waiters, and the fence counter
-- ARGV  token, ttl, poll interval, inbox, fenced, epoch, floor: see below. On a slow server, an eighth one says for how
--       much longer the waiter counts as alive.
--
-- Replies
-- {0, fence, contended}            granted. The fence is 0 if none was asked for; contended is 1 if clients wait.
-- {0, fence, contended, report}    the same, with a cluster node's report of its epoch (see `fence.lua`)
-- {1, poll in, free in, position}  queued. "Free in" is what the holder's lease has left (-1: unknown, or the caller is
--                                  far back). Position 0: the keys of the queue belong to the application.
-- {2, holder, free in}             busy, and not queued. No holder: a gap is open. Free in -1: no expiry.
-- {3, type}                        the key is not a string, and so not a lock
--
-- Steps
-- 1. If the lock is free and has no queue, grant it.
-- 2. If the caller holds it already, grant it again.
-- 3. If it is free or its lease is over, give it to the first live waiter, which may be the caller.
-- 4. Otherwise reply "busy", or join the queue if the caller waits.
local lock, queue, waiting, counter = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local token, ttl = ARGV[1], ARGV[2]
local poll_in = ARGV[3] -- the poll interval of the first waiter; empty: leave the queue
local inbox = ARGV[4] -- empty: none
local fenced = ARGV[5] -- 1 if the grant needs a fence, else 0
local epoch, floor = ARGV[6], ARGV[7] -- for `next_fence`

-- Grants the lock to the caller. The fence is drawn first, because a failed script is not rolled back: the other order
-- could leave the lock taken for a caller that got an error.
local function grant(is_marked)
  local fence, failure, report = 0, nil, nil
  if fenced == '1' then
    fence, failure, report = next_fence(counter, clock(), epoch, floor)
  end
  if failure then
    return failure
  end
  write_value(lock, token, ttl, is_marked)
  return {0, fence, is_marked and 1 or 0, report}
end

local content = redis.pcall('GET', lock)
if content and content.err then
  -- Any other error, such as a missing permission, says nothing about the key, and is passed on.
  return string.find(content.err, 'WRONGTYPE') and {3, redis.call('TYPE', lock)} or content
elseif not content and redis.call('EXISTS', queue, waiting) == 0 then
  -- Step 1.
  return grant(false)
end

local holder, is_kept, is_marked = parse_value(content or '')
-- Step 2. The lock was handed over to the caller, or the reply to its last request was lost. The value is written
-- again, so that the lease counts from this request and replicas have a write to acknowledge. The mark has to stay, or
-- the release would miss the waiters.
if holder == token and not is_kept then
  leave(queue, waiting, token)
  return grant(is_marked)
end

-- Step 3. From here on, `free_in` is empty only while the lock is available. The caller does not take it past a live
-- waiter, but hands it over in place of a holder that has died. During a gap, no waiter gets it.
local waits = poll_in ~= ''
local free_in = content and lease_left(lock, is_marked)
-- Only the queue needs the clock. The reply "busy" does without, so that plain locks also work where
-- scripts may not read it.
local now_us, now
if waits or not free_in then
  now_us, now = clock()
end
if not free_in then
  local first = first_waiter(queue, waiting, now, token, inbox)
  free_in = first and not content and poll_in_gap(waiting, now)
  if not free_in then
    if not first or first.token == token then
      leave(queue, waiting, token)
      return grant(first and not first.is_last)
    end
    -- A caller that waits is about to queue behind the new holder, so the value needs the mark.
    holder, is_marked, free_in = first.token, waits or not first.is_last, first.ttl + 0
    hand_over(KEYS, first, is_marked, now_us, epoch, floor)
  end
end

-- Step 4. A waiter whose wait is over leaves the queue with this last request.
if not waits then
  local is_gap = not content and not holder
  if leave(queue, waiting, token) and (is_gap or holder and string.sub(holder, 1, #GROUP) == GROUP) then
    -- The next waiter may be first now. In a gap it has to poll soon, and behind a group it may fit at once.
    now_us, now = clock()
    notify(first_waiter(queue, waiting, now, nil, inbox), ' free ' .. (is_gap and free_in or 0))
  end
  -- The holder is reported without `w1`. Foreign content is cut short, because it may be of any size.
  return {2, holder and string.sub(holder, 3) or content and string.sub(content, 1, 64), free_in}
end

return join(KEYS, ARGV, fenced, now_us, free_in, content and not holder, holder and not is_marked, 1)
