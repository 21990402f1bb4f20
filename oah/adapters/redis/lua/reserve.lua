-- purpose: Reserve the key prefix for a deployment, or extend its reservation. Of two deployments, the one that has
--   used the prefix for longer wins, so a newcomer cannot keep a prefix that it took just after a loss of data.
-- keys: global
-- args: deployment held_ms:int ttl_ms:int
-- repeatable: yes
-- over maxmemory: yes
-- returns: OK, then the deployment that holds the reservation

local found = call('HMGET', key_deployment(), 'id', 'since')
local since, holder_since = now() - held_ms, tonumber(found[2] or nil)
if found[1] and holder_since then
  if found[1] == deployment then
    since = math.min(since, holder_since)
  elseif held_ms == 0 or holder_since <= since then
    return {'OK', found[1]}
  end
end
call('HSET', key_deployment(), 'id', deployment, 'since', number(since))
call('PEXPIRE', key_deployment(), ttl_ms)
return {'OK', deployment}
