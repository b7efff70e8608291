-- The second round of Redlock: if the token still holds the lock on this server, raises the counter to its fence. Every
-- later vote of this server then has a greater number.
--
-- KEYS   the lock, and the fence counter
-- ARGV   the token, and the fence that the client has chosen
-- Reply  1 if the token holds the lock, else 0
--
-- The check of the token is what orders two holders. The counter cannot do that, because other locks raise it too. An
-- earlier holder that was confirmed here left its fence in the counter before this token's vote, so this fence is
-- greater. A later holder can vote only after this script, and finds this fence. Any two majorities share a server, so
-- this holds for any two holders.
local holder, refusal = holder_of(KEYS[1])
if holder ~= ARGV[1] then
  return refusal or 0
end
local last, failure = last_fence(KEYS[2])
if not last then
  return failure
elseif last < tonumber(ARGV[2]) then
  redis.call('SET', KEYS[2], ARGV[2])
end
return 1
