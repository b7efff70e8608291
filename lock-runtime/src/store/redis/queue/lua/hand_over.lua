-- Continues release.lua: the token does not hold the lock, or there may be waiters.

local has_left = leaves and leave(token)
if owner ~= token then
  if has_left and (not word or is_over(redis.call('PTTL', KEYS[1]))) then
    local turn = not word and turn_left() or 0
    if turn > 0 then
      announce(math.min(turn, TURN_POLL))
    elseif not hand_over(nil, false, ARGV[4], ARGV[5], ARGV[6]) and word then
      redis.call('DEL', KEYS[1])
    end
  end
  return 0
end
if kept ~= '' and not is_revoked then
  return 1 -- a repeated release
end

if keep ~= '' then
  keep = tonumber(keep)
  local px = keep + (mark == '!' and GRACE or 0)
  redis.call('PEXPIRE', KEYS[1], px)
  redis.call('SET', KEYS[1], token .. '~' .. mark, 'PX', px)
  announce(keep)
  return 1
end

-- Clients that do not queue find the lock free only if it is left free for them now and then: after every
-- five seconds of continuous hand-overs, and after every second while such clients are around.
local times = redis.pcall('HMGET', KEYS[3], 'since', 'others')
local since, others = tonumber(times[1]), tonumber(times[2]) or 0
local continuous = since and now - since or 0
if not is_revoked and continuous >= (others > now and 1000 or 5000) and redis.pcall('ZCARD', KEYS[2]) ~= 0 then
  redis.call('DEL', KEYS[1]) -- first, because a server without memory refuses `HSET`
  redis.call('HSET', KEYS[3], 'since', now + TURN, 'turn', now + TURN)
  announce(TURN_POLL)
  return 1
end

if not hand_over(nil, false, ARGV[4], ARGV[5], ARGV[6]) then
  redis.pcall('HDEL', KEYS[3], 'since', 'others', 'turn')
  return redis.call('DEL', KEYS[1])
end
if not since or since > now then
  redis.pcall('HSET', KEYS[3], 'since', now)
  keep_queue() -- the hash and its expiry may have gone with the last waiter
end
return 1
