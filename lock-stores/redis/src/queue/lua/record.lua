-- Reads the record of `once`.
--
-- KEYS[1]  the record
-- Reply    for how many more milliseconds it is kept (-1: for ever, -2: there is none)
return redis.call('PTTL', KEYS[1])
