-- Takes a lock, or joins its queue. A repeated call is always safe: it keeps the place in the queue, and
-- makes up for lost messages. Durations are in milliseconds.
-- Returns
-- {0, fence, contended}          granted; contended is 1 if other clients wait
-- {0, fence, contended, report}  the same, with "<epoch> <time in microseconds>" of a cluster node
-- {1, poll in, free in, place}   queued: when to poll, when the lock is free at the latest (-1: unknown, or
--                                not among the first waiters), and the number of the place in the queue
--                                (0: none, because the keys of the queue belong to the application)
-- {2, holder, free in}           busy, and not in the queue (free in -1: the key never expires)
-- {3, type}                      the key is not a lock
local lock, queue, waiting, counter = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local token, ttl = ARGV[1], ARGV[2]
local poll_in = ARGV[3] -- the poll interval of the first waiter; empty: leave the queue
local inbox = ARGV[4] -- empty: none
local fenced = ARGV[5] -- 1 if the grant needs a fence, else 0
local epoch, floor = ARGV[6], ARGV[7] -- for `next_fence`

-- Grants the lock to the caller. The word is written last, because a failed script is not rolled back.
local function grant(is_marked)
  local fence, failure, report = 0, nil, nil
  if fenced == '1' then
    fence, failure, report = next_fence(counter, clock(), epoch, floor)
  end
  if failure then
    return failure
  end
  write_word(lock, token, ttl, is_marked)
  return {0, fence, is_marked and 1 or 0, report}
end

local content = redis.pcall('GET', lock)
if content and content.err then
  -- A missing permission says nothing about the lock.
  return string.find(content.err, 'WRONGTYPE') and {3, redis.call('TYPE', lock).ok} or content
elseif not content and redis.call('EXISTS', queue, waiting) == 0 then
  return grant(false)
end

local holder, is_kept, is_marked = parse_word(content or '')
if holder == token and not is_kept then
  leave(queue, waiting, token)
  return grant(is_marked)
end

-- A free lock goes to the first waiter, unless it is left free for clients that do not queue.
local now_us, now = clock()
local waits = poll_in ~= ''
local free_in = content and lease_left(lock, is_marked)
if not free_in then
  local first = first_waiter(queue, waiting, now, token, inbox)
  free_in = first and not content and poll_in_turn(waiting, now)
  if not free_in then
    if not first or first.token == token then
      leave(queue, waiting, token)
      return grant(first and not first.is_last)
    end
    holder, is_marked, free_in = first.token, waits or not first.is_last, first.ttl + 0
    hand_over(KEYS, first, is_marked, now_us, epoch, floor)
  end
end

if not waits then
  local is_turn = not content and not holder
  if leave(queue, waiting, token) and (is_turn or holder and string.sub(holder, 1, #GROUP) == GROUP) then
    -- Behind a group, the next waiter may fit now.
    notify(first_waiter(queue, waiting, now, nil, inbox), ' free ' .. (is_turn and free_in or 0))
  end
  return {2, holder and string.sub(holder, 3) or content and string.sub(content, 1, 64), free_in}
end

return join(KEYS, ARGV, fenced, now_us, free_in, content and not holder, holder and not is_marked)
