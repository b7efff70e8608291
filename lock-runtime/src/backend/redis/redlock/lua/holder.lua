-- Functions for the key of a lock.

-- Returns the content of the key: false if there is none, a table if it is not a string. Returns nil and the
-- error for a missing permission, which says nothing about the lock.
local function holder_of(lock)
  local holder = redis.pcall('GET', lock)
  if type(holder) == 'table' and not string.find(holder.err, 'WRONGTYPE') then
    return nil, holder
  end
  return holder
end
