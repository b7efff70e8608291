-- Shared functions: the value of a lock, which is the string in its key.
--
-- w1<12 hex>-<32 hex>  the token of the holder. In all scripts, "token" means this form, with the prefix `w1`.
-- then `~`             "kept": the holder has released the lock, but the key stays for `min_hold`
-- then `!`             "marked": clients wait
--
-- Any other content is "foreign": it belongs to a client that does not queue, such as another library. The scripts
-- never change it, because that client's compare-and-delete would no longer match.
--
-- The mark makes the compare-and-delete of our own holder fail on purpose. The holder then runs `release.lua`, which
-- hands the lock over. So a lock without waiters never pays for the queue.

-- A marked key lives this many milliseconds longer than its lease. If it expired with the lease, a newcomer's `SET NX`
-- would nearly always beat the first waiter's next poll, after each crash of a holder and each `min_hold`. During the
-- grace, `SET NX` still fails, while the scripts see that the lease is over and serve the queue.
local GRACE = 1000
-- How the token of a group begins. Its process part is all zeros, because it belongs to no process.
local GROUP = 'w1000000000000-'

-- Returns the token in a value, whether it is kept, and whether it is marked. Returns nothing for foreign content.
local function parse_value(text)
  local token, hyphen, kept, mark = string.match(text, '^(w1[0-9a-f]+()%-[0-9a-f]+)(~?)(!?)$')
  -- The lengths have to be exact, or a foreign value that merely looks similar would get a mark.
  if hyphen == 15 and #token == 47 then
    return token, kept == '~', mark == '!'
  end
end

-- Writes the value for a lease of `ttl` milliseconds, and adds the grace if it is marked.
local function write_value(lock, token, ttl, is_marked)
  if is_marked then
    token, ttl = token .. '!', string.format('%d', ttl + GRACE)
  end
  redis.call('SET', lock, token, 'PX', ttl)
end

-- Returns how many milliseconds the lease has left (-1: no expiry), or nil if only the grace is left.
local function lease_left(lock, is_marked)
  local left = redis.call('PTTL', lock)
  if left < 0 or not is_marked then
    return left
  end
  return left >= GRACE and left - GRACE or nil
end
