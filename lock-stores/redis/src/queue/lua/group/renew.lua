-- Renews the lease of a member of a group.
--
-- KEYS   the lock, and the members of the group
-- ARGV   the token, and the ttl in milliseconds
-- Reply  as for a plain lock: {1} renewed, {2} renewed and clients wait, {0} the token is no member
--
-- A renewal makes no room, so it does not need the keys of the queue. It must not name them either: they are often
-- absent, and a cluster that is moving the slot refuses a script with absent keys.
local lock, members = KEYS[1], KEYS[2]
local token, ttl = ARGV[1], ARGV[2]

local content = redis.pcall('GET', lock)
if content and content.err then
  return string.find(content.err, 'WRONGTYPE') and {0} or content
end
local _, now = clock()
local holder, _, is_marked = parse_value(content or '')
local group = read_group(members, lease_left(lock, is_marked) and holder, now)
if not group or not redis.call('ZSCORE', members, token) then
  delete_unused_set(members, group)
  return {0}
end
-- This removes nothing. A server that is out of memory refuses `ZADD` only as the first write of a script.
redis.call('ZREM', members, '')
redis.call('ZADD', members, now + ttl, token)
write_group(lock, group, is_marked, now)
return {is_marked and 2 or 1}
