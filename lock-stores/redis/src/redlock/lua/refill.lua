-- Adds this server's vote to a lock that a majority already holds for the token.
--
-- KEYS   the lock, and the mark that a forced release has revoked the token
-- ARGV   the token, and the milliseconds that its lease has left
-- Reply  1 if the token holds the lock here now, else 0
--
-- The fence counter is left alone. A majority has confirmed the fence, and any later majority includes one of those
-- servers.
if redis.call('EXISTS', KEYS[2]) == 1 then
  return 0
end
local holder, refusal = holder_of(KEYS[1])
if refusal then
  return refusal
elseif holder then
  return holder == ARGV[1] and 1 or 0
end
redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
return 1
