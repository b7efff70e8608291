-- Removes a member from a group that no client waits for.
--
-- KEYS   the lock, and the members of the group
-- ARGV   the token
-- Reply  1 if the member was removed; 0 if `release.lua` has to decide, because clients wait or the lease is over
--
-- It stands apart from `release.lua` so that members can leave while a cluster moves the slot. The cluster then refuses
-- absent keys: those of the queue, and any key that the script itself has deleted.
local lock, members = KEYS[1], KEYS[2]
local token = ARGV[1]

local content = redis.pcall('GET', lock)
local holder, _, is_marked = parse_value(type(content) == 'string' and content or '')
local _, now = clock()
local deadline = holder and not is_marked and redis.call('ZSCORE', members, token)
local group = deadline and deadline - now >= 0 and read_group(members, holder, now)
if not group then
  return 0
elseif group.size == 1 then
  -- One command for both keys, so that neither is used after its deletion.
  redis.call('DEL', lock, members)
else
  redis.call('ZREM', members, token, 'limit ' .. token)
  write_group(lock, group, false, now)
end
return 1
