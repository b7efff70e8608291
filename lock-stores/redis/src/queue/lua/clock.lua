-- Shared function: returns the server's time in microseconds, and in milliseconds. All times in the keys of a lock come
-- from this clock, so the clocks of the clients need not agree.
local function clock()
  local time = redis.call('TIME')
  local now_us = time[1] * 1000000 + time[2]
  return now_us, (now_us - now_us % 1000) / 1000
end
