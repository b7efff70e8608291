-- Extends the lease of a member. The reply is that of a plain lock: {1} or, if clients wait, {2}; {0} for a loss.
--
-- A renewal makes no room, so it does not need the queue. A cluster that moves the slot would refuse a script
-- with keys that are absent.
local lock, members = KEYS[1], KEYS[2]
local token, ttl = ARGV[1], ARGV[2]

local content = redis.pcall('GET', lock)
if content and content.err then
  return string.find(content.err, 'WRONGTYPE') and {0} or content
end
local _, now = clock()
local holder, _, is_marked = parse_word(content or '')
local group = read_group(members, lease_left(lock, is_marked) and holder, now)
if not group or not redis.call('ZSCORE', members, token) then
  return {0}
end
redis.call('ZREM', members, '') -- a server without memory refuses `ZADD` as the first write
redis.call('ZADD', members, now + ttl, token)
write_group(lock, group, is_marked, now)
return {is_marked and 2 or 1}
