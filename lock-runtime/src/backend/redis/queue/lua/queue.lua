-- Functions for the queue of a lock, which has two keys. Times and durations are in milliseconds.
-- queue    a sorted set: the tokens of the waiters; the score is the number of the place
-- waiting  a hash: for each token the entry "<alive until> <ttl> <fenced> <inbox>", and three notes about
--          clients that do not queue: `since` when the lock has been handed over continuously, until when
--          such `others` are around, and when their `turn` ends
--
-- The application may use the same names. Removing a token cannot harm its data. Every other write needs
-- proof that the key is absent or belongs to the lock: the set has a token at the end that is used, and the
-- hash has an entry or notes, or the expiry that the waiters in such a set have just given it.

local KEEP_QUEUE = 60000 -- many times the longest poll interval
local TURN = 100 -- how long the lock is left free for clients that do not queue
local TURN_POLL = 10 -- the poll interval of the first waiter in that time

-- Whether a member of the set is a token.
local function is_token(member)
  return #member == 47 and string.find(member, '^w1............%-')
end

-- Whether a hash that expires in `kept_for` has the entry of `token`, or the notes that outlast the entries.
local function is_own_hash(waiting, kept_for, token)
  if kept_for < 0 then
    return false
  end
  local entry, since, others = unpack(redis.pcall('HMGET', waiting, token, 'since', 'others'))
  local time = since or others or ''
  time = #time == 13 and tonumber(time)
  -- After the clock has gone back, the notes seem to last longer, but their time lies ahead by as much.
  return entry or time and (kept_for <= KEEP_QUEUE or select(2, clock()) + kept_for <= time + 2 * KEEP_QUEUE)
end

-- Removes a token from the queue, and returns whether it was there.
local function leave(queue, waiting, token)
  redis.pcall('HDEL', waiting, token)
  return redis.pcall('ZREM', queue, token) == 1
end

-- Removes the dead waiters at the head of the queue. Returns the first live waiter, if there is one, and
-- `since` and `others`. `caller` is alive. Any other waiter is alive if it has polled recently, and a client of
-- this server listens on its inbox, as the caller does on `own_inbox`.
--
-- `PUBSUB NUMSUB` counts local subscribers only. The result of `PUBLISH` says nothing: the message is
-- replicated, and a demoted master delivers it to clients that this server does not know.
local function first_waiter(queue, waiting, now, caller, own_inbox)
  local PAGE = 200

  local unreachable -- the last inbox without a listener
  local function is_alive(alive_until, inbox)
    if not alive_until or alive_until - now <= 0 or inbox == unreachable then
      return false
    end
    -- Without permission for `PUBSUB`, the waiter counts as reachable.
    if inbox ~= own_inbox and inbox ~= '' and redis.pcall('PUBSUB', 'NUMSUB', inbox)[2] == 0 then
      unreachable = inbox
    end
    return inbox ~= unreachable
  end

  while true do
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

    -- The waiters of a process die together, so they are removed a page at a time.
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

-- Sends a message to a waiter, if there is one.
local function notify(waiter, message)
  if waiter and waiter.inbox ~= '' then
    redis.pcall('PUBLISH', waiter.inbox, waiter.token .. message)
  end
end

-- Hands the lock over to the first waiter. `keys` are the lock, its queue, its hash and its fence counter.
local function hand_over(keys, waiter, is_marked, now_us, epoch, floor)
  local place = redis.call('ZPOPMIN', keys[2])[2] -- first, because a server without memory refuses `SET`
  redis.call('HDEL', keys[3], waiter.token)
  -- Without a fence, the waiter asks for the lock that it holds, and receives the error.
  local fence = waiter.is_fenced and next_fence(keys[4], now_us, epoch, floor)
  write_word(keys[1], waiter.token, waiter.ttl, is_marked)
  -- The message follows the word, because only the key proves a grant.
  notify(waiter, ' held ' .. place .. ' ' .. (fence and string.format('%.0f', fence) or '0'))
end

-- Deletes a lock that no client waits for, and its notes.
local function free(lock, waiting, token)
  if is_own_hash(waiting, redis.call('PTTL', waiting), token) then
    redis.call('HDEL', waiting, 'since', 'others', 'turn')
  end
  return redis.call('DEL', lock)
end

-- Returns when waiters poll during a turn; nil if there is none, it is over, or the clock went back.
local function poll_in_turn(waiting, now)
  local turn = tonumber(redis.pcall('HGET', waiting, 'turn'))
  if turn and turn > now and turn - now <= TURN then
    return math.min(turn - now, TURN_POLL)
  end
end
