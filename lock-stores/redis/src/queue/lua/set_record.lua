-- Writes or deletes the record of `once`.
--
-- KEYS[1]  the record
-- KEYS[2]  optional: the key of its value, which is deleted
-- ARGV[1]  for how many milliseconds to keep it; 0 deletes it
-- ARGV[2]  optional: 'check', to change nothing if the present record has a value
-- Reply    1, or 2 if the check has found a value

if ARGV[2] and redis.pcall('GET', KEYS[1]) == 'value' then
  return 2
end
-- A server that is out of memory still hands locks over, so it has to write records too, or the next holder would
-- repeat the work. It refuses `SET` only as the first write of a script, so this harmless write comes first. Its time
-- is arbitrary, but must not delete the key: while a slot moves, a script cannot use an absent key.
redis.call('PEXPIRE', KEYS[1], '60000')
if KEYS[2] then
  redis.call('DEL', KEYS[2])
end
-- A deletion writes the key too. If it is repeated after a lost reply, the replicas then have a write to acknowledge.
redis.call('SET', KEYS[1], 'done')
-- With an expiry of zero, Kvrocks would still show the record for the rest of the millisecond.
if ARGV[1] == '0' then
  return redis.call('DEL', KEYS[1])
end
return redis.call('PEXPIRE', KEYS[1], ARGV[1])
