-- Returns the number in the fence counter KEYS[1], or 0 if the key holds none.
local last, failure = last_fence(KEYS[1])
if failure and not string.find(failure.err, '^FENCE') then
  return failure
end
return last or 0
