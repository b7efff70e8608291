-- Restores the keys of a lock from a snapshot, and runs one step on them. ARGV has the snapshot (empty: no keys), the
-- inbox without a listener, the name of the step, and its arguments. Returns the reply, the new snapshot, the holder of
-- a word that is not over, the members of that holder with their remaining leases, and the queue.
--
-- `server.rs` replaces the names in angle brackets with the scripts. The clock stands still, and `tick` moves the
-- deadlines instead, so that there are finitely many snapshots.
local NOW, TICK = 1800000000000, 1000
local lock, queue, waiting, _, members, limits = unpack(KEYS)
local server, dead_inbox = redis, ARGV[2]
local left = {} -- by key

local function simulated(call)
  return function(name, key, ...)
    if name == 'TIME' then
      return {NOW / 1000, 0}
    elseif name == 'PTTL' then
      return call('EXISTS', key) == 0 and -2 or left[key] or -1
    elseif name == 'PEXPIRE' then
      left[key] = ... + 0
      return 1
    elseif name == 'SET' then
      left[key] = select(3, ...) + 0
      return call(name, key, (...))
    elseif name == 'PUBSUB' then
      return {'', ... == dead_inbox and 0 or 1}
    end
    return call(name, key, ...)
  end
end

local function scores(key)
  return server.call('ZRANGE', key, '0', '-1', 'WITHSCORES')
end

local steps = {}
do
  local redis = {call = simulated(server.call), pcall = simulated(server.pcall)}
  function redis.sha1hex() return string.rep('f', 40) end
  function steps.acquire(ARGV) <ACQUIRE> end
  function steps.release(ARGV) <RELEASE> end
  function steps.renew(ARGV) local KEYS = {lock} <RENEW> end
  function steps.group_acquire(ARGV) <GROUP_ACQUIRE> end
  function steps.group_release(ARGV) <GROUP_RELEASE> end
  function steps.group_unlock(ARGV) local KEYS = {lock, members} <GROUP_UNLOCK> end
  function steps.group_renew(ARGV) local KEYS = {lock, members} <GROUP_RENEW> end
end

function steps.evict(ARGV)
  return server.call('DEL', ARGV[1])
end

function steps.tick()
  local all = scores(members)
  for i = 1, #all, 2 do
    if all[i + 1] - NOW >= 0 then
      server.call('ZINCRBY', members, -TICK, all[i])
    end
  end
  for _, key in ipairs({lock, members}) do
    left[key] = (left[key] or 0) - TICK
    if left[key] < 0 then
      server.call('DEL', key)
    end
  end
  return 0
end

-- A snapshot is a list of {milliseconds left, command, key, arguments}.
server.call('DEL', unpack(KEYS))
for _, saved in ipairs(ARGV[1] == '' and {} or cjson.decode(ARGV[1])) do
  left[saved[3]] = saved[1]
  server.call(unpack(saved, 2))
end

local reply = steps[ARGV[3]]({unpack(ARGV, 4)})

local snapshot = {}
local function save(command, key, ...)
  table.insert(snapshot, {left[key], command, key, ...})
end
local word, holder = server.call('GET', lock), false
if word then
  save('SET', lock, word)
  holder = (#word == 47 or left[lock] >= 1000) and string.sub(word, 1, 47)
end
local all, leases = scores(members), {}
local counts = holder and server.call('ZSCORE', members, 'group ' .. holder)
for i = 1, #all, 2 do
  save('ZADD', members, all[i + 1], all[i])
  if counts and all[i + 1] - NOW >= 0 then
    table.insert(leases, {all[i], all[i + 1] - NOW})
  end
end
-- Places become ranks, and the notes about clients that do not queue are dropped.
local waiters, ranks = server.call('ZRANGE', queue, '0', '-1'), {}
for rank, token in ipairs(waiters) do
  ranks[token] = rank
  save('ZADD', queue, rank, token)
  save('HSET', waiting, token, server.call('HGET', waiting, token))
end
for _, limit in ipairs(server.call('ZRANGE', limits, '0', '-1')) do
  save('ZADD', limits, ranks[string.sub(limit, 1, 47)] or 0, limit)
end
return {type(reply) == 'table' and {reply[1], reply[3] or 0} or {reply, 0}, cjson.encode(snapshot), holder, leases, waiters}
