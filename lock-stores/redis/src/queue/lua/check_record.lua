-- The end of the acquire script for a call with `once`. `../lua.rs` makes `acquire.lua` the function `acquire`.
--
-- KEYS   those of `acquire.lua`, and the record
-- Reply  that of `acquire.lua`. A grant has "unrecorded" appended if there is no record.
local reply = acquire()
if reply[1] == 0 and redis.call('EXISTS', KEYS[5]) == 0 then
  reply[#reply + 1] = 'unrecorded'
end
return reply
