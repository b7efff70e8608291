-- Shared functions: the queue of a lock. Times and durations are in milliseconds. The queue has two keys:
--
-- queue    a sorted set of the waiters' tokens. The score is the waiter's position: a number that grows with each
--          arrival, and that a token keeps for as long as it stays in the queue.
-- waiting  a hash with the entry "<alive until> <ttl> <fenced> <inbox>" for each token, which is all that a hand-over
--          needs to know. The inbox is the channel of the waiter's connection; empty if it has none.
--
-- The queue only decides who is next. If these keys are lost, the waiters join again at their next poll, and the lock
-- still never has two holders.
--
-- Gaps. A lock that passes from waiter to waiter is never free, so a foreign client that only tries `SET NX` would
-- starve. `release.lua` therefore leaves the lock free for a moment now and then. The hash has three notes for this:
-- since   when the current run of hand-overs without a gap began
-- others  until when foreign clients count as present, which makes gaps more frequent
-- turn    when the current gap ends
--
-- Ownership. The application may happen to use the names of these keys. Removing a token cannot harm its data, so that
-- is done without a check, and with `pcall` because the key may have any type. Every other write needs evidence that
-- the key is absent or ours. For the set, that is a token at the end that is used. For the hash, it is an entry, the
-- notes, or the expiry that waiters in such a set have just given it.

-- The expiry of both keys, which removes the queue if all waiters die. It is many times the longest poll interval,
-- because polls are what renews it.
local KEEP_QUEUE = 60000
-- How long a gap lasts.
local GAP = 100
-- How often the first waiter polls during a gap, so that the lock is not idle for long after it.
local GAP_POLL = 10

-- Returns whether a member of the set looks like a token, rather than like the application's data.
local function is_token(member)
  return #member == 47 and string.find(member, '^w1............%-')
end

-- Returns whether the hash is ours: it has the entry of `token`, or notes, which may outlast all entries. `kept_for` is
-- its `PTTL`.
local function is_own_hash(waiting, kept_for, token)
  -- Our hash always has an expiry.
  if kept_for < 0 then
    return false
  end
  local entry, since, others = unpack(redis.pcall('HMGET', waiting, token, 'since', 'others'))
  local time = since or others or ''
  -- A note is a time in milliseconds, which has 13 digits.
  time = #time == 13 and tonumber(time)
  -- We never set an expiry above KEEP_QUEUE. After the server's clock has gone back, it seems longer, but then the time
  -- in the note lies ahead by as much. Without that second case, the queue would be unusable for as long as the jump.
  return entry or time and (kept_for <= KEEP_QUEUE or select(2, clock()) + kept_for <= time + 2 * KEEP_QUEUE)
end

-- Removes a token from the queue, and returns whether it was there.
local function leave(queue, waiting, token)
  redis.pcall('HDEL', waiting, token)
  return redis.pcall('ZREM', queue, token) == 1
end

-- Returns whether an inbox has a subscriber on this server. A waiter without an inbox counts as reachable, and so does
-- any waiter without permission for `PUBSUB`. `own_inbox` belongs to this request, and needs no test.
--
-- The test is `PUBSUB NUMSUB`, and never a trial `PUBLISH`. A message is replicated, so after a failover the old master
-- delivers it to clients that this server does not count. A waiter that was skipped here could then believe that it
-- holds the lock.
local function is_reachable(inbox, own_inbox)
  return inbox == own_inbox or inbox == '' or redis.pcall('PUBSUB', 'NUMSUB', inbox)[2] ~= 0
end

-- Removes the dead waiters at the head of the queue, because a lock that is handed to one stays idle for a whole ttl.
-- Returns the first live waiter, if there is one, and the notes `since` and `others`.
--
-- A waiter is alive if it has polled recently, and is reachable. That second test finds a killed process at once. The
-- token `caller` belongs to this request, and needs no test.
local function first_waiter(queue, waiting, now, caller, own_inbox)
  -- Bounds the arguments of one command, because `unpack` fails at some thousands.
  local PAGE = 200

  -- The last inbox without a subscriber. Neighbours in the queue often share one, which saves the command.
  local unreachable
  local function is_alive(alive_until, inbox)
    if not alive_until or alive_until - now <= 0 or inbox == unreachable then
      return false
    end
    if not is_reachable(inbox, own_inbox) then
      unreachable = inbox
    end
    return inbox ~= unreachable
  end

  while true do
    -- The second member shows whether others wait behind the first, and so whether a hand-over has to mark the value.
    local head = redis.pcall('ZRANGE', queue, '0', '1')
    local token = head[1]
    if not token or not is_token(token) then
      return nil
    end
    local fields = redis.pcall('HMGET', waiting, token, 'since', 'others')
    local alive_until, ttl, fenced, inbox = string.match(fields[1] or '', '^(%d+) (%d+) ([01]) (.*)$')
    if token == caller or is_alive(alive_until, inbox) then
      local first = {token = token, is_last = not head[2], ttl = ttl, is_fenced = fenced == '1', inbox = inbox}
      return first, tonumber(fields[2]), fields[3] and tonumber(fields[3])
    end

    -- The first waiter is dead. The waiters of a process die together, so look at a whole page, and remove all up to
    -- the next live one. One at a time, thousands of them would block the server.
    local page = redis.call('ZRANGE', queue, 0, PAGE - 1)
    local entries = redis.pcall('HMGET', waiting, unpack(page))
    local dead = 1
    while page[dead + 1] and page[dead + 1] ~= caller and is_token(page[dead + 1])
      and not is_alive(string.match(entries[dead + 1] or '', '^(%d+) %d+ [01] (.*)$')) do
      dead = dead + 1
    end
    redis.call('ZREM', queue, unpack(page, 1, dead))
    redis.pcall('HDEL', waiting, unpack(page, 1, dead))
  end
end

-- Sends a message to a waiter, if there is one and it has an inbox. A failure is ignored, because waiters also poll.
local function notify(waiter, message)
  if waiter and waiter.inbox ~= '' then
    redis.pcall('PUBLISH', waiter.inbox, waiter.token .. message)
  end
end

-- Hands the lock over to `waiter`, which has to be the first in the queue. `keys` are the lock, its queue, its hash and
-- its fence counter.
local function hand_over(keys, waiter, is_marked, now_us, epoch, floor)
  -- This write comes first. A server that is out of memory refuses `SET` only as the first write of a script.
  local position = redis.call('ZPOPMIN', keys[2])[2]
  redis.call('HDEL', keys[3], waiter.token)
  -- If no fence can be drawn, the hand-over still happens, and the message says 0. The waiter then polls and gets the
  -- error itself. Failing here would fail the release of another client.
  local fence = waiter.is_fenced and next_fence(keys[4], now_us, epoch, floor)
  write_value(keys[1], waiter.token, waiter.ttl, is_marked)
  -- The message comes last. A waiter may act on it, so it must not be sent by a script that fails before the write.
  notify(waiter, ' held ' .. position .. ' ' .. (fence and string.format('%.0f', fence) or '0'))
end

-- Deletes a lock that no client waits for. The notes go too: the run of hand-overs has ended, and they would keep the
-- hash alive for a minute.
local function free(lock, waiting, token)
  -- While a cluster moves the slot, `PTTL` fails if this script has emptied the hash. The lock must still be deleted.
  -- Other errors are ignored too, because the notes expire by themselves.
  local kept_for = tonumber(redis.pcall('PTTL', waiting))
  if kept_for and is_own_hash(waiting, kept_for, token) then
    redis.call('HDEL', waiting, 'since', 'others', 'turn')
  end
  return redis.call('DEL', lock)
end

-- Returns in how many milliseconds a waiter should poll if a gap is open, and otherwise nil.
local function poll_in_gap(waiting, now)
  local gap_end = tonumber(redis.pcall('HGET', waiting, 'turn'))
  -- An end that is more than GAP away means that the clock has gone back. The lock must not stay idle for that long.
  if gap_end and gap_end > now and gap_end - now <= GAP then
    return math.min(gap_end - now, GAP_POLL)
  end
end
