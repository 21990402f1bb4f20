-- purpose: Acquire or renew the leader lease.
-- keys: global
-- args: holder lease_ms:int
-- repeatable: yes
-- over maxmemory: yes
-- returns: OK, then 1 if the holder has the lease, otherwise 0

local leader = call('GET', key_leader())
if leader and leader ~= holder then
  -- A TTL of more than two lease periods means that the clock jumped backward.
  if call('PTTL', key_leader()) > 2 * lease_ms then call('PEXPIRE', key_leader(), lease_ms) end
  return {'OK', '0'}
end
call('SET', key_leader(), holder, 'PX', lease_ms)
return {'OK', '1'}
