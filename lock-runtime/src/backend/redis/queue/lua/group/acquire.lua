-- Joins the group that holds a lock, founds one, or joins the queue. Arguments and replies are those of a plain lock,
-- with the limit in place of `fenced`. Only a reply of this script grants the lock to a member.
local lock, queue, waiting, members, limits = KEYS[1], KEYS[2], KEYS[3], KEYS[5], KEYS[6]
local token, ttl, poll_in, inbox, limit, epoch, floor = unpack(ARGV)
local waits = poll_in ~= ''

local content = redis.pcall('GET', lock)
if content and content.err then
  return string.find(content.err, 'WRONGTYPE') and {3, redis.call('TYPE', lock).ok} or content
end
local now_us, now = clock()
local holder, _, is_marked = parse_word(content or '')
local free_in = content and lease_left(lock, is_marked)
local group = read_group(members, free_in and holder, now)
if not content then
  local in_turn = poll_in_turn(waiting, now)
  free_in = in_turn and first_waiter(queue, waiting, now, token, inbox) and in_turn
end
-- A plain holder hands over a plain word, which becomes a group here.
if holder == token or not free_in then
  group = empty_group(members)
elseif not group then
  group = found_group(KEYS, holder, free_in, now)
end

local function leave_queue()
  redis.call('ZREM', limits, token .. ' ' .. limit)
  return leave(queue, waiting, token)
end

if group then
  local is_admitted = holder == token or redis.call('ZSCORE', members, token)
  local first = not is_admitted and admit(KEYS, group, now, token, inbox)
  local is_granted = is_admitted or (not first or first.token == token) and has_room(group, limit)
  local leaves = (is_admitted or first) and (is_granted or not waits)
  if leaves then
    leave_queue() -- first, because a server without memory refuses `ZADD`
  end
  if is_granted then
    add_member(group, token, limit, now + ttl)
  end
  if leaves then
    first = admit(KEYS, group, now, nil, inbox)
  end

  if is_granted then
    write_group(lock, group, first, now)
    return {0, 0, first and 1 or 0}
  elseif group.size > 0 then
    holder, is_marked, free_in = group.token, waits or first, group.earliest - now
    write_group(lock, group, is_marked, now)
  else
    holder, is_marked, free_in = first.token, waits or not first.is_last, first.ttl + 0
    hand_over(KEYS, first, is_marked, now_us, epoch, floor)
  end
elseif not waits and leave_queue() and not content then
  notify(first_waiter(queue, waiting, now, nil, inbox), ' free ' .. free_in)
end

if not waits then
  return {2, holder and string.sub(holder, 3) or content and string.sub(content, 1, 64), free_in}
end
local reply = join(KEYS, ARGV, '0', now_us, free_in, content and not holder, holder and not is_marked)
local place = reply[4]
if place and place > 0 then
  redis.call('ZADD', limits, place, token .. ' ' .. limit)
  redis.call('PEXPIRE', limits, KEEP_QUEUE)
end
return reply
