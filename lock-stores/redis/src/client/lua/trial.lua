-- Sends a message to the connection itself, in the way that a hand-over reaches a waiter.
--
-- ARGV   the inbox of the connection, and the message
-- Reply  the number of receivers

-- A hand-over skips a waiter whose inbox has no subscriber, so check that scripts can count subscribers.
if redis.pcall('PUBSUB', 'NUMSUB', ARGV[1])[2] == 0 then
  return redis.error_reply('ERR scripts do not see the subscribers of a channel')
end
local reply = redis.pcall('PUBLISH', ARGV[1], ARGV[2])
-- The server's own error does not name the command.
if type(reply) == 'table' then
  return redis.error_reply('ERR scripts cannot PUBLISH: ' .. reply.err)
end
return reply
