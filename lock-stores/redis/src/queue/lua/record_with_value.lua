-- Reads the record of `once`, and the value of `replay`.
--
-- KEYS   the record, and its value
-- ARGV   optionally, the most bytes of a value to return; a longer value is replaced by its length
-- Reply  {for how many more milliseconds it is kept (-1: for ever, -2: there is none), the value or nil}

-- A process without `replay` leaves the key of the value alone when it writes or deletes a record. That key may
-- therefore hold the result of an earlier run, and counts only if the record says so.
local has_value = redis.call('GET', KEYS[1]) == 'value'
local value = has_value and redis.call('GET', KEYS[2])
if value and ARGV[1] and #value > tonumber(ARGV[1]) then
  value = #value
end
return {redis.call('PTTL', KEYS[1]), value}
