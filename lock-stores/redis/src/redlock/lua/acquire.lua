-- The first round of Redlock: takes the lock on this server, which is its vote for the token.
--
-- KEYS  the lock, and the fence counter
-- ARGV  token, ttl in milliseconds, floor (empty: the lock needs no fence)
--
-- Replies, in the format of the queue's `acquire.lua`
-- {0, number, 0}        granted. The number is above all that this server has issued or confirmed; 0 without a fence.
-- {2, holder, free in}  busy (free in -1: the key never expires)
-- {3, type}             the key is not a string, and so not a lock
local lock, counter = KEYS[1], KEYS[2]
local token, ttl = ARGV[1], ARGV[2]
local floor = ARGV[3] -- every number is greater than this

local holder, refusal = holder_of(lock)
if refusal then
  return refusal
elseif type(holder) == 'table' then
  return {3, redis.call('TYPE', lock)}
elseif holder and holder ~= token then
  return {2, string.sub(holder, 1, 64), redis.call('PTTL', lock)}
end

if floor == '' then
  redis.call('SET', lock, token, 'PX', ttl)
  return {0, 0, 0}
end

local last, failure = last_fence(counter)
if not last then
  return failure
end
-- The counter may have lost writes, so the number is also at least the time in microseconds. An existing counter
-- follows the clock only in whole seconds. A late vote counts only if its number is below the fence, and with
-- microseconds, it would nearly always be above. Whole seconds are enough, because a server that has lost writes does
-- not vote in the second of its start.
local time = redis.call('TIME')
local number = math.max(last + 1, floor + 1, time[1] * 1000000 + (last == 0 and time[2] or 0))
redis.call('SET', counter, string.format('%.0f', number))
-- The lock is written last, because a failed script is not rolled back.
redis.call('SET', lock, token, 'PX', ttl)
return {0, number, 0}
