-- Shared functions: admit waiters to a group, in order of arrival.
--
-- A waiter's limit is the number of holders that it allows: its `permits`, or a huge number for `shared`. It cannot be
-- part of the waiter's entry, whose form is fixed: the scripts drop an entry of any other form as dead, and take a
-- hash with other fields for the application's. So limits above one are in a key of their own, `limits`: a sorted set
-- of "<token> <limit>" with the same scores as the queue. If a limit is lost, the waiter is served as a plain one,
-- which is always safe.

-- Returns whether a claim with this limit may join: neither its own limit nor that of any member may be exceeded. This
-- is the rule of `Limit::admits`.
local function has_room(group, limit)
  return group.size < math.min(group.smallest, limit)
end

-- Returns the limit of `wanted`, which is the first waiter, or was until a hand-over; 1 if it has none.
--
-- The scripts of plain locks remove waiters from the queue, but know nothing of `limits`. So this function drops the
-- limits at the head whose waiters have gone. It reads with `pcall`, because while a cluster moves the slot, reading a
-- key that the script has emptied is an error.
local function limit_of(queue, limits, wanted)
  while true do
    local token, limit = string.match(redis.pcall('ZRANGE', limits, '0', '0')[1] or '', '^(%S+) (%d+)$')
    if token and token == wanted then
      return limit + 0
    elseif not token or redis.pcall('ZSCORE', queue, token) then
      -- The first limit, if any, is that of a waiter further back.
      return 1
    end
    redis.call('ZPOPMIN', limits)
  end
end

-- A hand-over always writes a single-holder value, even for a waiter with `permits` or `shared`. If `holder` is such a
-- waiter, returns a new group with it as the first member, so that others can join before it has confirmed its grant.
-- Returns nil for a plain holder. `left` is the rest of its lease.
local function convert_to_group(keys, holder, left, now)
  local queue, members, limits = keys[2], keys[5], keys[6]

  local limit = holder and left >= 0 and limit_of(queue, limits, holder) or 1
  if limit > 1 then
    local group = empty_group(members)
    redis.call('ZPOPMIN', limits)
    add_member(group, holder, limit, now + left)
    return group
  end
end

-- Admits waiters from the head of the queue for as long as they fit. Returns the first waiter that is left, and its
-- limit. It never skips a waiter, or a stream of readers would starve a writer. It also stops at `caller`, whose own
-- script decides about it.
local function admit(keys, group, now, caller, own_inbox)
  -- Keeps one script short. The rest is not forgotten: each admitted waiter confirms its grant with a request, and that
  -- admits the next batch.
  local BATCH = 32
  local queue, waiting, limits = keys[2], keys[3], keys[6]

  for admitted = 0, BATCH do
    local first = first_waiter(queue, waiting, now, caller, own_inbox)
    local limit = limit_of(queue, limits, first and first.token)
    if limit == 1 or first.token == caller or admitted == BATCH or not has_room(group, limit) then
      return first, limit
    end
    local position = redis.call('ZPOPMIN', limits)[2]
    leave(queue, waiting, first.token)
    add_member(group, first.token, limit, now + first.ttl)
    notify(first, ' held ' .. position .. ' 0')
  end
end
