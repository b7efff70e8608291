-- Lists the members of the group that holds a lock. It writes nothing, so it skips expired members instead of removing
-- them. `members.lua` describes the set.
--
-- KEYS   the lock, and the members of the group
-- Reply  for each member: {token without `w1`, milliseconds left, limit}
local lock, members = KEYS[1], KEYS[2]

local _, now = clock()
local holder, _, is_marked = parse_value(redis.call('GET', lock) or '')
local size = holder and lease_left(lock, is_marked) and redis.call('ZRANK', members, 'group ' .. holder)
local leases, found = size and redis.call('ZRANGE', members, size + 1, -1, 'WITHSCORES') or {}, {}
for i = 1, #leases, 2 do
  local token, left = leases[i], leases[i + 1] - now
  if left >= 0 then
    found[#found + 1] = {string.sub(token, 3), left, -redis.call('ZSCORE', members, 'limit ' .. token)}
  end
end
return found
