-- Takes a lock with `permits` or `shared`: joins the group that holds it, starts a group, or joins the queue. A member
-- gets its grant only from a reply of this script, never from a message.
--
-- KEYS     those of `../acquire.lua`, and then the members of the group, and the limits of the waiters
-- ARGV     those of `../acquire.lua`, with the caller's limit in place of `fenced`
-- Replies  those of `../acquire.lua`. The fence is always 0.
--
-- Steps
-- 1. Find the group. It is empty if the lock is available, and nil if the lock cannot be joined now.
-- 2. Admit the waiters ahead of the caller, then the caller if it is next and fits, and then those behind it.
-- 3. Write the lock's value, or hand a free lock to a plain waiter.
-- 4. Without a grant, reply "busy", or join the queue if the caller waits.
local lock, queue, waiting, members, limits = KEYS[1], KEYS[2], KEYS[3], KEYS[5], KEYS[6]
local token, ttl, poll_in, inbox, limit, epoch, floor = unpack(ARGV)
local waits = poll_in ~= ''

local content = redis.pcall('GET', lock)
if content and content.err then
  return string.find(content.err, 'WRONGTYPE') and {3, redis.call('TYPE', lock)} or content
end

-- Step 1. `free_in` is empty if the lock is available: the key is absent and no gap is open, or the lease is over.
local now_us, now = clock()
local holder, _, is_marked = parse_value(content or '')
local free_in = content and lease_left(lock, is_marked)
local group = read_group(members, free_in and holder, now)
if not content then
  local in_gap = poll_in_gap(waiting, now)
  free_in = in_gap and first_waiter(queue, waiting, now, token, inbox) and in_gap
end
-- A hand-over has written the caller's own token as a single-holder value, which becomes a group here. Otherwise
-- readers would run one by one.
if holder == token or not free_in then
  group = empty_group(members)
elseif not group then
  group = convert_to_group(KEYS, holder, free_in, now)
end

-- Runs a command like `redis.call`, but returns nil on `EMPTIED_KEY_ERROR`. While a cluster moves the slot, Redis
-- refuses commands on a key that this script has emptied.
local function call_unless_emptied(...)
  local reply = redis.pcall(...)
  if type(reply) ~= 'table' or not reply.err then
    return reply
  elseif not string.find(reply.err, EMPTIED_KEY_ERROR) then
    -- Repeat the failed command to raise its error. On Kvrocks, and before Redis 7, `error(reply)` would lose its text.
    return redis.call(...)
  end
end

local function leave_queue()
  -- If this script has emptied the set, there is nothing to remove.
  call_unless_emptied('ZREM', limits, token .. ' ' .. limit)
  return leave(queue, waiting, token)
end

if group then
  -- Step 2. The caller may have been admitted while it waited, and then only confirms that. If the group is empty,
  -- any token in the set is left over from an earlier group.
  local is_admitted = holder == token or group.size > 0 and redis.call('ZSCORE', members, token)
  local first = not is_admitted and admit(KEYS, group, now, token, inbox)
  -- A newcomer never passes a live waiter, even if there is room for it.
  local is_granted = is_admitted or (not first or first.token == token) and has_room(group, limit)
  local leaves = (is_admitted or first) and (is_granted or not waits)
  if leaves then
    -- This write comes first. A server that is out of memory refuses `ZADD` only as the first write of a script.
    leave_queue()
  end
  if is_granted then
    add_member(group, token, limit, now + ttl)
  end
  if leaves then
    -- The caller no longer blocks the waiters behind it.
    first = admit(KEYS, group, now, nil, inbox)
  end

  -- Step 3.
  if is_granted then
    write_group(lock, group, first, now)
    return {0, 0, first and 1 or 0}
  elseif group.size > 0 then
    -- There may be room as soon as the earliest lease ends, so that is when the caller should poll.
    holder, is_marked, free_in = group.token, waits or first, group.earliest - now
    write_group(lock, group, is_marked, now)
  else
    -- The lock is free, and the first waiter is a plain one.
    holder, is_marked, free_in = first.token, waits or not first.is_last, first.ttl + 0
    hand_over(KEYS, first, is_marked, now_us, epoch, floor)
  end
elseif not waits and leave_queue() and not content then
  -- The caller has left during a gap. The next waiter may be first now, and has to poll soon.
  notify(first_waiter(queue, waiting, now, nil, inbox), ' free ' .. free_in)
end
delete_unused_set(members, group)

-- Step 4.
if not waits then
  return {2, holder and string.sub(holder, 3) or content and string.sub(content, 1, 64), free_in}
end
local reply = join(KEYS, ARGV, '0', now_us, free_in, content and not holder, holder and not is_marked, limit)

-- An error has no position, and position 0 means that the caller is not in the queue.
local position = reply[4]
-- While a cluster moves the slot, `ZADD` fails if this script has emptied `limits`. The caller stays queued, and
-- counts as a plain waiter until a later poll stores its limit.
if position and position > 0 and call_unless_emptied('ZADD', limits, position, token .. ' ' .. limit) then
  redis.call('PEXPIRE', limits, KEEP_QUEUE)
end
return reply
