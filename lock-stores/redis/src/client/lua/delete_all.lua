-- Deletes each KEYS[i] that holds ARGV[i].
-- Returns a string with a digit for each key: 1 if it was deleted, else 0.
local replies, equal = {}, {}
for i, key in ipairs(KEYS) do
  replies[i] = '0'
  if redis.pcall('GET', key) == ARGV[i] then
    replies[i], equal[#equal + 1] = '1', key
  end
end
if #equal > 0 then
  redis.call('DEL', unpack(equal))
end
return table.concat(replies)
