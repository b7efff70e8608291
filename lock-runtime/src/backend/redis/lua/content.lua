-- Returns the first ARGV[1] bytes of KEYS[1], and the milliseconds until it expires (-1: never, -2: no key).
return {string.sub(redis.call('GET', KEYS[1]) or '', 1, ARGV[1]), redis.call('PTTL', KEYS[1])}
