-- Takes or keeps a place in the queue, and returns the reply "queued". `keys` and `args` are those of `acquire.lua`.
-- is_foreign  a client that does not queue holds the lock
-- lacks_mark  the key holds a word without the mark
local function join(keys, args, fenced, now_us, free_in, is_foreign, lacks_mark)
  local PROMPT = 8 -- how many waiters poll at the end of a lease: not only the first, because it may be dead
  local POLL_UNNOTIFIED = 100 -- the poll interval if no message will announce the release
  local SLOWER, SLOWEST = 60, 5000 -- by how much each place extends the poll interval, and up to which length
  local KEEP_AGAIN = 10000 -- after how long a request renews the expiry of the queue
  local REMEMBER_OTHERS = 10000 -- for how long a client that does not queue counts as being around

  local lock, queue, waiting = keys[1], keys[2], keys[3]
  local token, ttl, poll_in, inbox = args[1], args[2], args[3], args[4]
  local now = (now_us - now_us % 1000) / 1000

  -- Both keys have to be absent, or belong to the lock. Otherwise the caller polls without a place.
  local tail = redis.pcall('ZRANGE', queue, '-1', '-1', 'WITHSCORES')
  if tail.err and not string.find(tail.err, 'WRONGTYPE') then
    return tail
  end
  local last, kept_for = tail[1], redis.call('PTTL', waiting)
  local owns_queue = not tail.err and (not last or is_token(last))
  local is_fresh = last and kept_for >= KEEP_QUEUE - KEEP_AGAIN and kept_for <= KEEP_QUEUE
  local owns_hash = is_fresh or kept_for == -2
    or is_own_hash(waiting, kept_for, token) or last and is_own_hash(waiting, kept_for, last)
  if not (owns_queue and owns_hash) then
    return {1, POLL_UNNOTIFIED, free_in, 0}
  end

  -- The caller takes a place, or keeps its own. Places are in order of arrival even if the clock goes back.
  local place, rank = last and math.max(now_us, tail[2] + 1) or now_us, 0
  -- Large numbers are formatted in two parts: `%.0f` costs as much as a command, and `%d` may have 32 bits.
  if redis.call('ZADD', queue, 'NX', string.format('%d%06d', place / 1e6, place % 1e6), token) == 0 then
    place, rank = redis.call('ZSCORE', queue, token) + 0, redis.call('ZRANK', queue, token)
  elseif last then
    rank = redis.call('ZCARD', queue) - 1
  end
  if is_foreign or inbox == '' then
    poll_in = POLL_UNNOTIFIED
  end
  poll_in = math.min(poll_in + SLOWER * rank, SLOWEST)
  local alive_until = now + 3 * poll_in
  local entry = string.format('%d%06d ', alive_until / 1e6, alive_until % 1e6) .. ttl .. ' ' .. fenced .. ' ' .. inbox
  local written = redis.pcall('HSET', waiting, token, entry)
  if type(written) == 'table' then
    redis.call('ZREM', queue, token)
    return written
  end
  if is_foreign then
    redis.call('HSET', waiting, 'others', now + REMEMBER_OTHERS)
  end
  if not is_fresh then
    redis.call('PEXPIRE', queue, KEEP_QUEUE)
    redis.call('PEXPIRE', waiting, KEEP_QUEUE)
  end

  if lacks_mark then
    redis.call('APPEND', lock, '!')
    if free_in >= 0 then
      redis.call('PEXPIRE', lock, free_in + GRACE)
    end
  end
  -- Only the first waiters poll when the lease of the holder ends: the others would poll in vain, all at the
  -- same time.
  return {1, poll_in, rank < PROMPT and free_in or -1, place}
end
