-- Returns for how many milliseconds the record KEYS[1] is kept (-1: for ever, -2: there is none).
return redis.call('PTTL', KEYS[1])
