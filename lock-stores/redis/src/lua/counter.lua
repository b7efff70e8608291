-- Shared function: reads a fence counter, which is a key with the last fence of all locks in one cluster slot.

-- Returns the last fence (0: none), or nil and an error reply. Anything but a number is an error with the code `FENCE`,
-- so that the caller does not overwrite what may be the application's data.
local function last_fence(counter)
  local content = redis.pcall('GET', counter)
  if not content then
    return 0
  elseif content.err and not string.find(content.err, 'WRONGTYPE') then
    return nil, content
  end
  local last = not content.err and string.find(content, '^%d+$') and content + 0
  -- Lua's numbers are not exact beyond 2^53, so two holders could get the same fence.
  if not last or last + 1 >= 2 ^ 53 then
    return nil, redis.error_reply('FENCE ' .. counter .. ' holds no number below 2^53')
  end
  return last
end
