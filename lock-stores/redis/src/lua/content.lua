-- Reads the key of a lock for a look-up. `inspect.rs` uses it where plain commands are forbidden, or do not agree.
--
-- KEYS[1]  the lock
-- ARGV[1]  how many bytes to return: the key may belong to the application, and be large
-- Reply    {the beginning of the content, milliseconds until it expires (-1: never, -2: no key)}
return {string.sub(redis.call('GET', KEYS[1]) or '', 1, ARGV[1]), redis.call('PTTL', KEYS[1])}
