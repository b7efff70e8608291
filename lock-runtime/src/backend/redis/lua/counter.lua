-- Functions for a fence counter: a key that holds the last fence of the locks in one slot.

-- Returns the last fence (0: none), or nil and the error. A key with other content is never written.
local function last_fence(counter)
  local content = redis.pcall('GET', counter)
  if not content then
    return 0
  elseif content.err and not string.find(content.err, 'WRONGTYPE') then
    return nil, content
  end
  local last = not content.err and string.find(content, '^%d+$') and content + 0
  if not last or last + 1 >= 2 ^ 53 then -- Lua's numbers are not exact beyond
    return nil, redis.error_reply('FENCE ' .. counter .. ' holds no number below 2^53')
  end
  return last
end
