-- Finds out, without a write, which of the commands of a lock scripts may not run.
--
-- KEYS[1]  any key that the user may use
-- ARGV[1]  '1' in a cluster, else '0'
-- Reply    the names of these commands
--
-- `trial.lua` tries the commands that only notify waiters.

-- The key is a variable, as in the other scripts: the proxies of some hosted services refuse that.
local key = KEYS[1]
local refused = {}

-- Commands that only read are tried, because a server may keep one from scripts whatever the permissions say.
local function check(name, reply)
  if type(reply) == 'table' and reply.err and not string.find(reply.err, 'WRONGTYPE') then
    refused[#refused + 1] = name
  end
end
check('GET', redis.pcall('GET', key))
for _, command in ipairs({
  {'TIME'}, {'EXISTS', key}, {'PTTL', key}, {'TYPE', key}, {'HGET', key, ''}, {'HMGET', key, ''},
  {'ZCARD', key}, {'ZRANGE', key, '0', '0'}, {'ZRANK', key, ''}, {'ZSCORE', key, ''},
}) do
  check(command[1], redis.pcall(unpack(command)))
end
if ARGV[1] == '1' then
  check('CLUSTER INFO', redis.pcall('CLUSTER', 'INFO'))
end

-- For the others, Redis 7.0 and later can be asked. That raises an error for a command that does not exist.
for _, command in ipairs(redis.acl_check_cmd and {
  {'SET', key, ''}, {'DEL', key}, {'PEXPIRE', key, '1'}, {'APPEND', key, ''}, {'HSET', key, '', ''},
  {'HDEL', key, ''}, {'ZADD', key, '0', ''}, {'ZREM', key, ''}, {'ZPOPMIN', key},
} or {}) do
  local exists, is_allowed = pcall(redis.acl_check_cmd, unpack(command))
  if not (exists and is_allowed) then
    refused[#refused + 1] = command[1]
  end
end
return refused
