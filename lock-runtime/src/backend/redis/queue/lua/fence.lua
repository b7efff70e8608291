-- Functions for the fence of a grant. Times are in microseconds.

-- Stores and returns the next fence, or returns nil and the error.
-- epoch  the number of failovers before this server became the master
-- floor  every fence is greater than this
--
-- The counter may have lost numbers at any time. So a fence is at least the time, plus a minute for each
-- epoch: unless the clock goes back by more than that, no earlier fence was as great.
--
-- Only a cluster node knows its own epoch. There, `epoch` is the node's last report to the client,
-- "<epoch> <time>", or empty. A report is valid for a tenth of a second, because reading the epoch takes
-- longer than everything else here: in so short a time, no other node can take over, grant the lock and
-- fail, and this node be elected again. After that, the third result is a new report.
local function next_fence(counter, now_us, epoch, floor)
  local EPOCH_STEP = 60000000
  local EPOCH_VALID = 100000

  local last, failure = last_fence(counter)
  if not last then
    return nil, failure
  end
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
  redis.call('SET', counter, string.format('%.0f', fence))
  return fence, nil, report
end
