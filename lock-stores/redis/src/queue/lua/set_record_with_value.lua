-- Writes the record of `once`, and the value of `replay`.
--
-- KEYS   the record, and its value
-- ARGV   for how many milliseconds to keep them, and the value
-- Reply  1

-- For a server that is out of memory: see `set_record.lua`.
redis.call('PEXPIRE', KEYS[1], ARGV[1])
-- The value comes first, because a failed script is not rolled back. It lasts a second longer, because some servers
-- read their clock anew for each command, and a duplicate could otherwise find the record without it at the very end.
redis.call('SET', KEYS[2], ARGV[2], 'PX', string.format('%d', ARGV[1] + 1000))
redis.call('SET', KEYS[1], 'value', 'PX', ARGV[1])
return 1
