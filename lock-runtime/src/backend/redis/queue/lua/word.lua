-- Functions for the word, which is the content of a lock's key: the token of the holder, then `~` if it has
-- released the lock and keeps the key for `min_hold`, then the mark `!` if clients wait. Any other content
-- belongs to clients that do not queue, and is never changed.
--
-- A word with the mark lives GRACE milliseconds longer than its lease. In this time only the scripts can
-- take the lock, and they hand it over: `SET NX` of newcomers would win against the polls of the waiters
-- whenever a holder dies or keeps the key.
local GRACE = 1000
local GROUP = 'w1000000000000-' -- how the token of a group begins: it belongs to no process

-- Returns the token of a word, whether it is kept, and whether it is marked; nothing for any other text.
local function parse_word(text)
  local token, hyphen, kept, mark = string.match(text, '^(w1[0-9a-f]+()%-[0-9a-f]+)(~?)(!?)$')
  if hyphen == 15 and #token == 47 then
    return token, kept == '~', mark == '!'
  end
end

-- Writes the word for a lease of `ttl` milliseconds.
local function write_word(lock, token, ttl, is_marked)
  if is_marked then
    token, ttl = token .. '!', string.format('%d', ttl + GRACE)
  end
  redis.call('SET', lock, token, 'PX', ttl)
end

-- Returns for how many milliseconds the lease lasts (-1: for ever), or nil if it is over.
local function lease_left(lock, is_marked)
  local left = redis.call('PTTL', lock)
  if left < 0 or not is_marked then
    return left
  end
  return left >= GRACE and left - GRACE or nil
end
