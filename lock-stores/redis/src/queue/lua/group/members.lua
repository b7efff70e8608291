-- Shared functions: the members of a group, which are the holders of a lock with `permits` or `shared`. Times and
-- durations are in milliseconds.
--
-- The lock's value is a token of the group, so plain locks see one holder, and queue behind it. It
-- is never the token of a member, because that member's requests would take the whole lock for their own. The key
-- expires with the last lease of a member.
--
-- The members are in one sorted set, so that an eviction loses all of them or none. In the order of their scores:
-- "limit <token>"  for each member: its limit, negated
-- "group <token>"  0. The set counts only while the lock holds this token, so a forced release ends all leases.
-- "<token>"        for each member: the end of its lease
--
-- The rank of the middle element is therefore the number of members, and its two neighbours are the smallest limit and
-- the earliest deadline. Two commands read all that an admission needs, however large the group is.

-- Returns a group without members, which stands for a free lock.
local function empty_group(members)
  return {members = members, size = 0, smallest = math.huge, earliest = math.huge}
end

-- Removes the members whose leases are over, and returns the group. `holder` is the token in the lock's value, if its
-- lease is running.
--
-- Returns nil if the set does not belong to that token. The holder is then a plain one, or the set was evicted. That is
-- not an empty group: the evicted members are still at work, so no client may join until the key expires.
local function read_group(members, holder, now)
  -- Bounds the arguments of one command, because `unpack` fails at some thousands.
  local PAGE = 200

  local size = holder and redis.call('ZRANK', members, 'group ' .. holder)
  while size and size > 0 do
    local middle = redis.call('ZRANGE', members, size - 1, size + 1, 'WITHSCORES')
    local smallest, earliest = -middle[2], middle[6] + 0
    if earliest >= now then
      return {members = members, token = holder, size = size, smallest = smallest, earliest = earliest}
    end
    local page, over = redis.call('ZRANGE', members, size + 1, size + PAGE, 'WITHSCORES'), {}
    for i = 1, #page, 2 do
      if page[i + 1] - now < 0 then
        over[i], over[i + 1] = page[i], 'limit ' .. page[i]
      end
    end
    redis.call('ZREM', members, unpack(over))
    size = size - #over / 2
  end
  return size and empty_group(members) or nil
end

-- Deletes the set of members if `group` is nil or empty. Never call `add_member` afterwards: while a cluster moves the
-- slot, a script cannot recreate a key that it has deleted.
local function delete_unused_set(members, group)
  -- Check first: even `DEL` of an absent key is a write. After a write, a full server would accept a new waiter.
  if (not group or group.size == 0) and redis.call('EXISTS', members) == 1 then
    redis.call('DEL', members)
  end
end

-- Adds a member, or moves its deadline. The first member gives the group a new token, so that what is left of an
-- earlier group never counts for this one.
local function add_member(group, token, limit, deadline)
  if group.size == 0 then
    group.token = GROUP .. string.sub(redis.sha1hex(token .. deadline), 1, 32)
    if redis.call('EXISTS', group.members) == 1 then
      -- The set is left from an earlier group, and may be about to expire. Kvrocks lets that happen in the middle of a
      -- script, which would lose members that have a grant. The 60 seconds only have to outlast the script, because
      -- `write_group` sets the real expiry.
      redis.call('PEXPIRE', group.members, '60000')
      -- Remove the old elements, or they would count as members. Redis deletes an empty set, and the script could not
      -- recreate it while the slot moves. So insert the group's token with the top score, and pop the rest.
      redis.call('ZADD', group.members, '+inf', 'group ' .. group.token)
      local stale = redis.call('ZCARD', group.members) - 1
      -- `stale` is 0 if the set expired just after `EXISTS`, and there is nothing to pop then.
      if stale > 0 then
        redis.call('ZPOPMIN', group.members, stale)
      end
    end
    redis.call('ZADD', group.members, '0', 'group ' .. group.token)
  end
  -- `ZADD` counts new elements: two for a new member, and none for a known one.
  group.size = group.size + redis.call('ZADD', group.members, -limit, 'limit ' .. token, deadline, token) / 2
  group.smallest, group.earliest = math.min(group.smallest, limit), math.min(group.earliest, deadline)
end

-- Writes the lock's value for a group that has members, and returns how long the last of their leases has left. The key
-- always follows that last lease: with the ttl of the caller, it could expire under another member.
local function write_group(lock, group, is_marked, now)
  local left = math.max(redis.call('ZRANGE', group.members, '-1', '-1', 'WITHSCORES')[2] - now, 1)
  -- `SET` comes first, so that a server that is out of memory refuses a request that has changed nothing so far, which
  -- is that of a new waiter.
  write_value(lock, group.token, string.format('%d', left), is_marked)
  redis.call('PEXPIRE', group.members, string.format('%d', left + GRACE))
  return left
end
