-- Renews the leases of one or more locks, for the queue protocol and for Redlock.
--
-- KEYS[i]       a lock
-- ARGV[2i - 1]  the value that its holder has written
-- ARGV[2i]      the ttl in milliseconds
--
-- The reply has one element for each lock:
-- 1       renewed
-- 2       renewed, and clients wait, so the release has to hand the lock over
-- 0       the token does not hold the lock
-- a text  an error about this key, which must not fail the other renewals
--
-- Only a script can compare and extend in one step. A bare `PEXPIRE` could extend the lease of the next holder. A value
-- with `~`, which is kept for `min_hold`, matches neither case below, so a late renewal cannot prolong it.
local GRACE = 1000

local replies = {}
for i, key in ipairs(KEYS) do
  local token, ttl = ARGV[2 * i - 1], ARGV[2 * i]
  local value = redis.pcall('GET', key)
  if value == token then
    replies[i] = redis.call('PEXPIRE', key, ttl)
  elseif value == token .. '!' then
    -- Clients wait, so the key outlives its lease by GRACE (see `queue/lua/value.lua`). If less than that is left, the
    -- lease is over and the holder has stopped. A late renewal would block the waiters for another ttl.
    local left = redis.call('PTTL', key)
    local is_over = left >= 0 and left < GRACE
    replies[i] = is_over and 0 or redis.call('PEXPIRE', key, ttl + GRACE) + 1
  elseif type(value) == 'table' and not string.find(value.err, 'WRONGTYPE') then
    replies[i] = value.err
  else
    replies[i] = 0
  end
end
return replies
