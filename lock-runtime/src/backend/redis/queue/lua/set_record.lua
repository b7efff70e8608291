-- Keeps the record KEYS[1] for ARGV[1] milliseconds; 0 deletes it.

-- A server without memory still hands locks over. It refuses `SET` only as the first write of a script.
-- This write must not delete the key: while its slot moves, a script cannot use a key that is absent.
redis.call('PEXPIRE', KEYS[1], '60000')
-- Also before a deletion, so that a repeated one gives the replicas a write to acknowledge.
redis.call('SET', KEYS[1], 'done')
return redis.call('PEXPIRE', KEYS[1], ARGV[1])
