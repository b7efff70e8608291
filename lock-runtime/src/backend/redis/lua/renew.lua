-- Extends the leases of the locks KEYS: of KEYS[i] to ARGV[2i] milliseconds from now, if the token ARGV[2i - 1]
-- holds it. If clients wait for the lock, its key lives GRACE milliseconds longer.
-- Returns for each lock
-- 1      the token holds the lock
-- 2      the same, and clients wait
-- 0      the token does not hold the lock
-- error  the text of an error
local GRACE = 1000

local replies = {}
for i, key in ipairs(KEYS) do
  local token, ttl = ARGV[2 * i - 1], ARGV[2 * i]
  local word = redis.pcall('GET', key)
  if word == token then
    replies[i] = redis.call('PEXPIRE', key, ttl)
  elseif word == token .. '!' then
    -- A lease that is over stays over: its holder has stopped, and the others wait for the lock.
    local left = redis.call('PTTL', key)
    local is_over = left >= 0 and left < GRACE
    replies[i] = is_over and 0 or redis.call('PEXPIRE', key, ttl + GRACE) + 1
  elseif type(word) == 'table' and not string.find(word.err, 'WRONGTYPE') then
    replies[i] = word.err
  else
    replies[i] = 0
  end
end
return replies
