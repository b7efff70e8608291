-- Shared function: reads the key of a lock.

-- Returns the content of the key: false if there is none, and a table if it is not a string. Returns nil and the error
-- reply for any other failure. A missing permission, for example, must not be taken for "not the holder".
local function holder_of(lock)
  local holder = redis.pcall('GET', lock)
  if type(holder) == 'table' and not string.find(holder.err, 'WRONGTYPE') then
    return nil, holder
  end
  return holder
end
