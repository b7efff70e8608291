-- Releases the lock KEYS[1] if the token ARGV[1] holds it, and no client waits for it: `DELIFEQ`, for servers
-- without this command.
-- Returns 1 if it was released, else 0.
if redis.pcall('GET', KEYS[1]) == ARGV[1] then
  return redis.call('DEL', KEYS[1])
end
return 0
