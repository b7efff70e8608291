-- Releases a lock on this server, if the token holds it.
--
-- KEYS[1]  the lock
-- ARGV[1]  the token
-- ARGV[2]  for how many milliseconds the key stays, for `min_hold`; empty: it is deleted now
-- ARGV[3]  the channel on which waiters are notified; empty: none
-- Reply    1 if the token held the lock, else 0
local holder, refusal = holder_of(KEYS[1])
if holder ~= ARGV[1] then
  return refusal or 0
end
if ARGV[2] ~= '' then
  return redis.call('PEXPIRE', KEYS[1], ARGV[2])
end
redis.call('DEL', KEYS[1])
if ARGV[3] ~= '' then
  -- Every server publishes this, and the token lets a client recognize the copies. A missing permission to publish must
  -- not fail the release.
  redis.pcall('PUBLISH', ARGV[3], ARGV[1])
end
return 1
