-- Checks, without a write, that scripts may do what every lock needs.

-- The key is a variable, as in the other scripts: the proxies of some hosted services refuse that.
local key = KEYS[1]
if redis.acl_check_cmd then -- since Redis 7.0
  for _, command in ipairs({{'set', key, ''}, {'get', key}, {'del', key}, {'pexpire', key, '1'}}) do
    if not redis.acl_check_cmd(unpack(command)) then
      return redis.error_reply("NOPERM this user has no permissions to run the '" .. command[1] .. "' command")
    end
  end
end
redis.call('GET', key)
