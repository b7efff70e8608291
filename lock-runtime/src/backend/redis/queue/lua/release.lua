-- Releases a lock if the token holds it, and hands it over to the first waiter. Durations are in milliseconds.
-- Returns 1 if the token held the lock, else 0.
local lock, queue, waiting = KEYS[1], KEYS[2], KEYS[3]
local token = ARGV[1]
local keep = ARGV[2] -- for how long the key is kept for `min_hold`; empty: not at all
local is_abandoned = ARGV[3] == 'abandoned' -- the token may be in the queue, which it then leaves
local is_revoked = ARGV[3] == 'revoked' -- a key that is kept is released, too
local inbox = ARGV[4] -- the inbox of the caller's connection
local epoch, floor = ARGV[5], ARGV[6] -- for `next_fence`

-- Clients that do not queue find the lock free only if it is left free for them now and then: after this time
-- of continuous hand-overs, or after the shorter one while such clients are around.
local CONTINUOUS, CONTINUOUS_WITH_OTHERS = 5000, 1000

local content = redis.pcall('GET', lock)
local holder, is_kept, is_marked
if content == token .. '!' then
  holder, is_marked = token, true
elseif type(content) == 'string' then
  holder, is_kept, is_marked = parse_word(content)
elseif content and not string.find(content.err, 'WRONGTYPE') then
  return content -- a missing permission says nothing about the lock
end
local has_left = is_abandoned and leave(queue, waiting, token)
if holder ~= token then
  -- A waiter that leaves a free lock passes it on.
  local passes_on = has_left and (not content or not lease_left(lock, is_marked))
  if not passes_on then
    if has_left and holder and string.sub(holder, 1, #GROUP) == GROUP then
      local _, now = clock()
      notify(first_waiter(queue, waiting, now, nil, inbox), ' free 0') -- the next waiter may fit now
    end
    return 0
  end
elseif is_kept and not is_revoked then
  return 1 -- a repeated release
end

-- Without a mark, no waiter has had a reply.
local now_us, now, first, since, others
if is_marked or is_abandoned then
  now_us, now = clock()
  first, since, others = first_waiter(queue, waiting, now, nil, inbox)
end

if holder ~= token then
  local poll_in = first and not content and poll_in_turn(waiting, now)
  if poll_in then
    notify(first, ' free ' .. poll_in)
  elseif first then
    hand_over(KEYS, first, not first.is_last, now_us, epoch, floor)
  elseif content then
    redis.call('DEL', lock)
  end
  return 0
end

if keep ~= '' then
  -- First, because a server without memory refuses `SET`.
  redis.call('PEXPIRE', lock, is_marked and keep + GRACE or keep)
  write_word(lock, token .. '~', keep, is_marked)
  notify(first, ' free ' .. keep)
  return 1
end

if not first then
  return free(lock, waiting, token)
end

local limit = others and others > now and CONTINUOUS_WITH_OTHERS or CONTINUOUS
if since and now - since >= limit and not is_revoked then
  redis.call('DEL', lock) -- first, because a server without memory refuses `HSET`
  redis.call('HSET', waiting, 'since', now + TURN, 'turn', now + TURN)
  notify(first, ' free ' .. TURN_POLL)
  return 1
end

hand_over(KEYS, first, not first.is_last, now_us, epoch, floor)
if not since or since > now then
  redis.pcall('HSET', waiting, 'since', now)
  redis.call('PEXPIRE', waiting, KEEP_QUEUE) -- the hash and its expiry may have gone with the last entry
  redis.call('PEXPIRE', queue, KEEP_QUEUE)
end
return 1
