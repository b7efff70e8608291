-- Releases the lock KEYS[1] if the token ARGV[1] holds it: hands it over to the first waiter at once, or,
-- if ARGV[2] is not empty, frees it in that many milliseconds.
-- ARGV[3]  `abandoned`: the token may be in the queue, which it then leaves; `revoked`: `min_hold` ends, too
-- ARGV[4], ARGV[5], ARGV[6]  the arguments of next_fence()
-- Returns 1 if the token held the lock, else 0.
local token, keep, leaves = ARGV[1], ARGV[2], ARGV[3] == 'abandoned'
local is_revoked = ARGV[3] == 'revoked'

if owner == token and kept == '' and mark == '' and not leaves then
  if keep == '' then
    redis.pcall('HDEL', KEYS[3], 'since', 'others', 'turn') -- the queue is gone
    return redis.call('DEL', KEYS[1])
  end
  redis.call('PEXPIRE', KEYS[1], keep) -- first, because a server without memory refuses `SET`
  redis.call('SET', KEYS[1], token .. '~', 'PX', keep)
  return 1
end
