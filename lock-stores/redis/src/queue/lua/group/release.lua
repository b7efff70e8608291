-- Removes a token from the group that holds a lock, or from its queue, and admits the waiters that now fit.
--
-- KEYS   those of `acquire.lua` in this folder
-- ARGV   those of `../release.lua`, with the token's limit in place of `keep`
-- Reply  1 if the token held the lock, else 0
--
-- Steps
-- 1. Remove the token from the queue if it was abandoned, and from the members.
-- 2. Find the group, as `acquire.lua` does. If the lock cannot be joined, there is nothing more to do.
-- 3. Admit waiters. If no member is left, hand the lock to a plain waiter, or delete it.
local lock, queue, waiting, members, limits = KEYS[1], KEYS[2], KEYS[3], KEYS[5], KEYS[6]
local token, limit, mode, inbox, epoch, floor = unpack(ARGV)

-- Step 1.
if mode == 'abandoned' then
  redis.call('ZREM', limits, token .. ' ' .. limit)
  leave(queue, waiting, token)
end
local content = redis.pcall('GET', lock)
if content and content.err then
  return string.find(content.err, 'WRONGTYPE') and 0 or content
end
local now_us, now = clock()
local holder, _, is_marked = parse_value(content or '')
local free_in = content and lease_left(lock, is_marked)

local deadline = redis.call('ZSCORE', members, token)
redis.call('ZREM', members, token, 'limit ' .. token)
local group = read_group(members, free_in and holder, now)
-- The token may also hold the single-holder value of a hand-over that it has not confirmed yet.
local was_held = holder == token or group and deadline and deadline - now >= 0

-- Step 2. During a gap, no waiter is admitted. The one that is first now has to poll soon.
local in_gap = not content and poll_in_gap(waiting, now)
if in_gap then
  delete_unused_set(members, group)
  notify(first_waiter(queue, waiting, now, nil, inbox), ' free ' .. in_gap)
  return 0
elseif holder == token or not free_in then
  group = empty_group(members)
end
group = group or convert_to_group(KEYS, holder, free_in, now)
if not group then
  delete_unused_set(members, group)
  return 0
end

-- Step 3.
local first, first_limit = admit(KEYS, group, now, nil, inbox)
delete_unused_set(members, group)
if group.size > 0 then
  local left = write_group(lock, group, first, now)
  -- The remaining members may be dead, with leases that end before the waiter's next poll. A plain waiter needs the
  -- last of those leases to end, and any other one may fit after the earliest.
  notify(first, ' free ' .. (first_limit == 1 and left or group.earliest - now))
elseif first then
  hand_over(KEYS, first, not first.is_last, now_us, epoch, floor)
elseif content then
  free(lock, waiting, token)
end
return was_held and 1 or 0
