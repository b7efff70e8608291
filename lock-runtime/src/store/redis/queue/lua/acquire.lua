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

local PROMPT = 8 -- how many waiters poll at the end of a lease: not only the first, because it may be dead
local POLL_UNNOTIFIED = 100 -- the poll interval if no message will announce the release
local SLOWER, SLOWEST = 60, 5000 -- by how much each place extends the poll interval, and up to which length
local KEEP_AGAIN = 10000 -- after how long a request renews the expiry of the queue
local REMEMBER_OTHERS = 10000 -- for how long a client that does not queue counts as being around

-- Grants the lock to the caller. The word is written last, because a failed script is not rolled back.
local function grant(is_marked)
  local fence, failure, report = 0, nil, nil
  if fenced == '1' then
    fence, failure, report = next_fence(counter, time_in_us(), epoch, floor)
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
local now_us = time_in_us()
local now = (now_us - now_us % 1000) / 1000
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
  local first = leave(queue, waiting, token) and is_turn and first_waiter(queue, waiting, now, nil, inbox)
  if first then
    notify(first, ' free ' .. free_in)
  end
  return {2, holder and string.sub(holder, 3) or content and string.sub(content, 1, 64), free_in}
end

-- Both keys have to be absent, or belong to the lock. Otherwise the caller polls without a place.
local tail = redis.pcall('ZRANGE', queue, '-1', '-1', 'WITHSCORES')
if tail.err and not string.find(tail.err, 'WRONGTYPE') then
  return tail
end
local last, kept_for = tail[1], redis.call('PTTL', waiting)
local owns_queue = not tail.err and (not last or is_token(last))
local is_fresh = last and kept_for >= KEEP_QUEUE - KEEP_AGAIN and kept_for <= KEEP_QUEUE
local owns_hash = is_fresh or kept_for == -2
  or is_own_hash(waiting, kept_for, token) or last and is_own_hash(waiting, kept_for, last)
if not (owns_queue and owns_hash) then
  return {1, POLL_UNNOTIFIED, free_in, 0}
end

-- The caller takes a place, or keeps its own. Places are in order of arrival even if the clock goes back.
local place, rank = last and math.max(now_us, tail[2] + 1) or now_us, 0
if redis.call('ZADD', queue, 'NX', string.format('%.0f', place), token) == 0 then
  place, rank = redis.call('ZSCORE', queue, token) + 0, redis.call('ZRANK', queue, token)
elseif last then
  rank = redis.call('ZCARD', queue) - 1
end
local is_foreign = content and not holder
if is_foreign or inbox == '' then
  poll_in = POLL_UNNOTIFIED
end
poll_in = math.min(poll_in + SLOWER * rank, SLOWEST)
local entry = string.format('%.0f %s %s %s', now + 3 * poll_in, ttl, fenced, inbox)
local written = redis.pcall('HSET', waiting, token, entry)
if type(written) == 'table' then
  redis.call('ZREM', queue, token)
  return written
end
if is_foreign then
  redis.call('HSET', waiting, 'others', now + REMEMBER_OTHERS)
end
if not is_fresh then
  redis.call('PEXPIRE', queue, KEEP_QUEUE)
  redis.call('PEXPIRE', waiting, KEEP_QUEUE)
end

if holder and not is_marked then
  redis.call('APPEND', lock, '!')
  if free_in >= 0 then
    redis.call('PEXPIRE', lock, free_in + GRACE)
  end
end
-- Only the first waiters poll when the lease of the holder ends: the others would poll in vain, all at the
-- same time.
return {1, poll_in, rank < PROMPT and free_in or -1, place}
