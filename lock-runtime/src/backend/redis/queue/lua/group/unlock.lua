-- Removes a member from a group that no client waits for. Returns 1, or 0 if `release.lua` has to decide.
--
-- A cluster that moves the slot refuses keys that are absent: those of the queue, and any that the script has deleted.
local lock, members = KEYS[1], KEYS[2]
local token = ARGV[1]

local content = redis.pcall('GET', lock)
local holder, _, is_marked = parse_word(type(content) == 'string' and content or '')
local _, now = clock()
local deadline = holder and not is_marked and redis.call('ZSCORE', members, token)
local group = deadline and deadline - now >= 0 and read_group(members, holder, now)
if not group then
  return 0
elseif group.size == 1 then
  redis.call('DEL', lock, members)
else
  redis.call('ZREM', members, token, 'limit ' .. token)
  write_group(lock, group, false, now)
end
return 1
