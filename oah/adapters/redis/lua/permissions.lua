-- purpose: Write and read each data type on a scratch key, to reveal a replica, a full memory or a missing permission.
-- epoch: none
-- repeatable: yes, it deletes the key again
-- over maxmemory: no
-- returns: OK, then the commands that were refused

-- redis.acl_check_cmd is avoided on purpose: it can crash the server for a user with key patterns.
local answer = {'OK'}

local function try(command, ...)
  local reply = redis.pcall(command, key_probe(), ...)
  if type(reply) == 'table' and reply.err then answer[#answer + 1] = command end
end

now()
for _, commands in ipairs({
  {{'SET', 1}, {'GET'}, {'PEXPIRE', 1000}},
  {{'HSET', 1, 1}, {'HMGET', 1}},
  {{'ZADD', 1, 1}, {'ZRANGE', 0, 0}},
  {{'SADD', 1}, {'SMEMBERS'}},
  {{'RPUSH', 1}, {'LLEN'}},
}) do
  for _, words in ipairs(commands) do try(unpack(words)) end
  call('DEL', key_probe())
end
return answer
