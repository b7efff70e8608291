-- Releases a lock without waiters.
--
-- KEYS[1]  the lock
-- ARGV[1]  the token
-- Reply    1 if the lock was released; 0 if the value is marked or another one, and `release.lua` has to decide
--
-- It stands apart from `release.lua`, whose many function definitions cost the server time at every call.
if redis.pcall('GET', KEYS[1]) == ARGV[1] then
  return redis.call('DEL', KEYS[1])
end
return 0
