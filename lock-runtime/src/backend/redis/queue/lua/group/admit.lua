-- Functions that admit waiters to a group.
--
-- The scripts of plain locks drop an entry of any other form than theirs, and take a hash with other fields for the
-- application's. So limits above one are in a key of their own, `limits`: a sorted set of "<token> <limit>" with the
-- scores of the queue. A waiter whose limit is missing is served as a plain one.

-- Whether a claim with this limit may join the group: `Limit::admits`.
local function has_room(group, limit)
  return group.size < math.min(group.smallest, limit)
end

-- Returns the limit of `wanted`, which is the first waiter or was until a hand-over, and removes the limits of the
-- waiters that were ahead of it. While the slot moves, reading a key that the script has emptied is an error.
local function limit_of(queue, limits, wanted)
  while true do
    local token, limit = string.match(redis.pcall('ZRANGE', limits, '0', '0')[1] or '', '^(%S+) (%d+)$')
    if token and token == wanted then
      return limit + 0
    elseif not token or redis.pcall('ZSCORE', queue, token) then
      return 1
    end
    redis.call('ZPOPMIN', limits)
  end
end

-- Founds a group for a waiter that was handed a plain word, so that others need not wait until it confirms the grant.
-- `left` is the rest of its lease. Returns nil for any other holder.
local function found_group(keys, holder, left, now)
  local queue, members, limits = keys[2], keys[5], keys[6]

  local limit = holder and left >= 0 and limit_of(queue, limits, holder) or 1
  if limit > 1 then
    local group = empty_group(members)
    redis.call('ZPOPMIN', limits)
    add_member(group, holder, limit, now + left)
    return group
  end
end

-- Admits the waiters that fit, up to `caller` or a plain waiter. Returns the first waiter that is left, and its limit.
-- Each admitted waiter confirms its grant with a request, which admits the next batch.
local function admit(keys, group, now, caller, own_inbox)
  local BATCH = 32
  local queue, waiting, limits = keys[2], keys[3], keys[6]

  for admitted = 0, BATCH do
    local first = first_waiter(queue, waiting, now, caller, own_inbox)
    local limit = limit_of(queue, limits, first and first.token)
    if limit == 1 or first.token == caller or admitted == BATCH or not has_room(group, limit) then
      return first, limit
    end
    local place = redis.call('ZPOPMIN', limits)[2]
    leave(queue, waiting, first.token)
    add_member(group, first.token, limit, now + first.ttl)
    notify(first, ' held ' .. place .. ' 0')
  end
end
