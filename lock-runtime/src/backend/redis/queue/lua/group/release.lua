-- Removes a token from the group that holds a lock, or from its queue, and admits the waiters that fit.
-- Returns 1 if the token held the lock, else 0.
local lock, queue, waiting, members, limits = KEYS[1], KEYS[2], KEYS[3], KEYS[5], KEYS[6]
local token, limit, standing, inbox, epoch, floor = unpack(ARGV)

if standing == 'abandoned' then
  redis.call('ZREM', limits, token .. ' ' .. limit)
  leave(queue, waiting, token)
end
local content = redis.pcall('GET', lock)
if content and content.err then
  return string.find(content.err, 'WRONGTYPE') and 0 or content
end
local now_us, now = clock()
local holder, _, is_marked = parse_word(content or '')
local free_in = content and lease_left(lock, is_marked)

local deadline = redis.call('ZSCORE', members, token)
redis.call('ZREM', members, token, 'limit ' .. token)
local group = read_group(members, free_in and holder, now)
local was_held = holder == token or group and deadline and deadline - now >= 0

local in_turn = not content and poll_in_turn(waiting, now)
if in_turn then
  notify(first_waiter(queue, waiting, now, nil, inbox), ' free ' .. in_turn)
  return 0
elseif holder == token or not free_in then
  group = empty_group(members)
end
group = group or found_group(KEYS, holder, free_in, now)
if not group then
  return 0
end

local first, first_limit = admit(KEYS, group, now, nil, inbox)
if group.size > 0 then
  local left = write_group(lock, group, first, now)
  -- The remaining members may be dead, with leases that end before the next poll.
  notify(first, ' free ' .. (first_limit == 1 and left or group.earliest - now))
elseif first then
  hand_over(KEYS, first, not first.is_last, now_us, epoch, floor)
elseif content then
  free(lock, waiting, token)
end
return was_held and 1 or 0
