-- Marks a token as released by force, so that `refill.lua` does not give its holder the lock back.
--
-- KEYS[1]  the mark
-- ARGV[1]  for how many milliseconds it stays
local mark = KEYS[1]
-- A server that is out of memory refuses `SET` only as the first write of a script.
redis.call('DEL', mark)
return redis.call('SET', mark, '', 'PX', ARGV[1])
