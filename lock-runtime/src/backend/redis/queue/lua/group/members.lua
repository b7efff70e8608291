-- Functions for a group: holders that share a lock. Times and durations are in milliseconds.
--
-- The word is a token of the group, so that all other scripts see one holder and queue behind it. It is never the
-- token of a member, whose requests would take it for their own. It expires with the last lease of a member.
--
-- The members are in one sorted set, so that an eviction loses all or nothing. In the order of their scores:
-- "limit <token>"  for each member: its limit, negated
-- "group <token>"  0. The set counts only while the word is this token, and is not over.
-- "<token>"        for each member: the end of its lease
-- So the rank of the middle element is the number of members, and its neighbours are the smallest limit and the
-- earliest deadline.

-- Returns a group without members, which stands for a free lock.
local function empty_group(members)
  return {members = members, size = 0, smallest = math.huge, earliest = math.huge}
end

-- Removes the members whose leases are over, and returns the group. `holder` is the token of a word that is not
-- over. Returns nil unless that is the group of the set.
local function read_group(members, holder, now)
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
  -- After any write, a server without memory would accept a new member.
  if redis.call('EXISTS', members) == 1 then
    redis.call('DEL', members)
  end
  return size and empty_group(members) or nil
end

-- Adds a member, or moves its deadline. The first member gives the group a new token.
local function add_member(group, token, limit, deadline)
  if group.size == 0 then
    group.token = GROUP .. string.sub(redis.sha1hex(token .. deadline), 1, 32)
    redis.call('ZADD', group.members, '0', 'group ' .. group.token)
  end
  group.size = group.size + redis.call('ZADD', group.members, -limit, 'limit ' .. token, deadline, token) / 2
  group.smallest, group.earliest = math.min(group.smallest, limit), math.min(group.earliest, deadline)
end

-- Writes the word of a group that has members, and returns for how long the last of their leases lasts.
local function write_group(lock, group, is_marked, now)
  local left = math.max(redis.call('ZRANGE', group.members, '-1', '-1', 'WITHSCORES')[2] - now, 1)
  -- `SET` is first, so that a server without memory refuses a request that has changed nothing: a new waiter.
  write_word(lock, group.token, string.format('%d', left), is_marked)
  redis.call('PEXPIRE', group.members, string.format('%d', left + GRACE))
  return left
end
