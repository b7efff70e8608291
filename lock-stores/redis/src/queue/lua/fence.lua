-- Shared function: draws the fence of a grant. Times are in microseconds.

-- Stores and returns the next fence, or returns nil and an error reply. A third result is a new report of the epoch.
-- epoch  the number of failovers before this server became the master. In a cluster, the last report: see below.
-- floor  a number that every fence has to exceed
--
-- Counting alone is not enough, because a restart or a failover can lose the counter's last writes without the client
-- noticing. So a fence is also at least the server's time, which is ahead of any count of grants. A new master's clock
-- may be behind the old one's, so each failover adds a minute.
local function next_fence(counter, now_us, epoch, floor)
  local EPOCH_STEP = 60000000
  local EPOCH_VALID = 100000

  local last, failure = last_fence(counter)
  if not last then
    return nil, failure
  end
  -- With sentinels, the client knows the epoch and passes a number. In a cluster, only the node knows it, and `CLUSTER
  -- INFO` takes longer than all the rest of a grant. So the script reports "<epoch> <time>" to the client, which passes
  -- that back with its next calls. A report is believed for a tenth of a second. That is too short for another node to
  -- take over, grant the lock and fail, and for this node to be elected again.
  local failovers, report = tonumber(epoch), nil
  if not failovers then
    local reported, at = string.match(epoch, '^(%d+) (%d+)$')
    if reported and now_us - at >= 0 and now_us - at < EPOCH_VALID then
      failovers = reported
    else
      local info = redis.pcall('CLUSTER', 'INFO')
      if info.err then
        return nil, info
      end
      failovers = string.match(info, 'cluster_my_epoch:(%d+)')
      report = string.format('%s %.0f', failovers, now_us)
    end
  end
  local fence = math.max(last + 1, math.max(now_us, floor + 1) + failovers * EPOCH_STEP)
  -- Lua's default format would round a number of this size.
  redis.call('SET', counter, string.format('%.0f', fence))
  return fence, nil, report
end
