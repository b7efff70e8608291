-- Reads the single fence counter that a server may have stored, so that new fences can continue above it. Follows `counter.lua`.
--
-- KEYS[1]  the counter
-- Reply    its number; 0 if the key is absent, or holds something else and is therefore no counter
local last, failure = last_fence(KEYS[1])
if failure and not string.find(failure.err, '^FENCE') then
  return failure
end
return last or 0
