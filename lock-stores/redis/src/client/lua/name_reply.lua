-- The end of a script whose reply names its request. `../script.rs` makes the script itself the function `run`.
--
-- Reply  {first key, first argument, the reply of the script}. For a lock, those are its key and the token. An error
--        stays an error.
local reply = run()
if type(reply) == 'table' and reply.err then
  return reply
end
return {KEYS[1] or '', ARGV[1] or '', reply or false}
