-- Shared functions: a caller joins the queue.

-- Part of the error that Redis returns when a script uses a key that it has emptied, while a cluster moves the slot.
local EMPTIED_KEY_ERROR = 'non local key'

-- Returns how many turns the waiter at `rank` has to expect before its own, judging by the waiters just ahead of it.
--
-- The rank overstates that if those waiters are dead, or will be admitted together, and the lock would then be idle
-- while this waiter sleeps. Counting them would cost more the longer the queue is. But the entry of a live waiter shows
-- its poll interval, and so how many turns it expects itself. Dead waiters are not removed here, because after an
-- outage, all seem dead to the first one that comes back.
local function turns_by_neighbours(queue, waiting, rank, sample, now, own_inbox, slower)
  local ahead = redis.call('ZRANGE', queue, math.max(rank - sample, 0), rank - 1)
  local longest = 0
  for _, entry in ipairs(redis.pcall('HMGET', waiting, unpack(ahead))) do
    local alive_until, inbox = string.match(entry or '', '^(%d+) %d+ [01] (.*)$')
    if alive_until and alive_until - now > longest and is_reachable(inbox, own_inbox) then
      longest = alive_until - now
    end
  end
  -- An entry lasts for three intervals, and is renewed after at most one and a quarter. So at least 1.75 are left, and
  -- dividing by less than that gives a waiter behind live, plain ones a longer interval than theirs.
  return math.floor(longest / (1.5 * slower))
end

-- Adds the caller to the queue or refreshes its entry, and returns the reply "queued".
--
-- keys, args  those of `acquire.lua`
-- fenced      '1' if the grant needs a fence, else '0'
-- free_in     how many milliseconds the holder's lease has left (-1: no expiry)
-- is_foreign  a client that does not queue holds the lock
-- lacks_mark  the key holds a value of ours without the mark
-- limit       how many holders the caller allows
--
-- Steps: check that the keys of the queue are ours, take a position, write the entry, and mark the lock.
local function join(keys, args, fenced, now_us, free_in, is_foreign, lacks_mark, limit)
  -- How many waiters poll when the holder's lease ends. One is not enough, because it may be dead too.
  local PROMPT = 8
  -- The poll interval if no message will announce the release.
  local POLL_UNNOTIFIED = 100
  -- Each turn ahead adds SLOWER to the poll interval, up to SLOWEST. Otherwise a long queue would flood the server.
  local SLOWER, SLOWEST = 60, 5000
  -- How many waiters with `permits` or `shared` count as one turn at most, so that readers slow down too.
  local TURN = 100
  -- The expiry of the queue is renewed only once it is this old, which saves most polls two commands.
  local KEEP_AGAIN = 10000
  -- For how long foreign clients count as present after one was seen holding the lock.
  local REMEMBER_OTHERS = 10000

  local lock, queue, waiting = keys[1], keys[2], keys[3]
  local token, ttl, poll_in, inbox = args[1], args[2], args[3], args[4]
  local now = (now_us - now_us % 1000) / 1000

  -- Both keys have to be absent or ours (see "Ownership" in `queue.lua`). Otherwise the application's data is left
  -- alone, and the caller polls without a position.
  local tail = redis.pcall('ZRANGE', queue, '-1', '-1', 'WITHSCORES')
  local last, kept_for = tail[1], redis.pcall('PTTL', waiting)
  local failure = type(kept_for) == 'table' and kept_for.err or tail.err
  if failure and string.find(failure, EMPTIED_KEY_ERROR) then
    -- This script has emptied one of the keys, and cannot recreate it while a cluster moves the slot. Nothing has been
    -- written for the caller, so it can repeat the request, just as if the cluster had refused the whole script.
    return redis.error_reply('TRYAGAIN the queue cannot be created while its slot moves')
  elseif failure and not string.find(failure, 'WRONGTYPE') then
    return {err = failure}
  end
  local owns_queue = not tail.err and (not last or is_token(last))
  local is_fresh = last and kept_for >= KEEP_QUEUE - KEEP_AGAIN and kept_for <= KEEP_QUEUE
  local owns_hash = is_fresh or kept_for == -2
    or is_own_hash(waiting, kept_for, token) or last and is_own_hash(waiting, kept_for, last)
    or redis.call('EXISTS', waiting) == 0 -- Kvrocks reports the expiry of a hash that has lost its last field
  if not (owns_queue and owns_hash) then
    return {1, POLL_UNNOTIFIED, free_in, 0}
  end

  -- A position is the time of arrival, so a token that joins again gets a new one. The client relies on that to
  -- recognize a message about an earlier hand-over. It is also above the last one, in case the clock has gone back.
  local position, rank = last and math.max(now_us, tail[2] + 1) or now_us, 0
  -- `NX` lets a waiter that polls keep its position. Large numbers are formatted in two parts, because `%.0f` costs as
  -- much as a command, and `%d` may have only 32 bits.
  if redis.call('ZADD', queue, 'NX', string.format('%d%06d', position / 1e6, position % 1e6), token) == 0 then
    position, rank = redis.call('ZSCORE', queue, token) + 0, redis.call('ZRANK', queue, token)
  elseif last then
    rank = redis.call('ZCARD', queue) - 1
  end
  -- A foreign holder publishes nothing when it releases, and a waiter without an inbox receives nothing.
  if is_foreign or inbox == '' then
    poll_in = POLL_UNNOTIFIED
  end
  -- A waiter without an inbox learns of its turn only by a poll, so it is worth a closer look. Near the head, the rank
  -- is close enough, which saves a short queue these commands.
  local turns = inbox == '' and math.floor(rank / math.min(limit, TURN)) or rank
  if turns >= PROMPT then
    local sample = inbox == '' and PROMPT or 1
    turns = math.min(turns, turns_by_neighbours(queue, waiting, rank, sample, now, inbox, SLOWER))
  end
  poll_in = math.min(poll_in + SLOWER * turns, SLOWEST)
  -- A waiter counts as dead after three missed polls, so one slow poll does not cost it its position. A client
  -- whose replies are late cannot poll that often, and asks for more time.
  local alive_until = now + 3 * poll_in + (args[8] or 0)
  local entry = string.format('%d%06d ', alive_until / 1e6, alive_until % 1e6) .. ttl .. ' ' .. fenced .. ' ' .. inbox
  local written = redis.pcall('HSET', waiting, token, entry)
  if type(written) == 'table' then
    -- Redis does not roll a script back, and the position is useless without its entry.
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

  -- Every poll checks the mark, not only the first one. A newcomer may have taken the key while it was absent, and
  -- without a mark it would release past the queue. `APPEND` keeps the token and a `~`.
  if lacks_mark then
    -- Kvrocks lets a key expire in the middle of a script. `APPEND` has then created one that would never expire.
    if redis.call('APPEND', lock, '!') == 1 then
      redis.call('DEL', lock)
    elseif free_in >= 0 then
      redis.call('PEXPIRE', lock, free_in + GRACE)
    end
  end
  -- Only the first waiters learn when the lease ends. The others would all poll at that instant, and in vain.
  return {1, poll_in, turns < PROMPT and free_in or -1, position}
end
