-- purpose: Remove an exported poison entry unless its slot has been reused.
-- epoch: none
-- args: n:int turn:int keep:flag
-- repeatable: yes
-- over maxmemory: yes
-- returns: OK, 1 if it was removed

-- The 100 slots are used in rotation. Compute the counter value at which this one is reused.
local taken = turn + (n - turn - 1) % 100 + 1
local counter = tonumber(call('HGET', key_poison(), 'next'))
if not counter or counter < turn or counter >= taken then return {'OK', '0'} end
local removed = call('HDEL', key_poison(), n)
if not keep then call('DEL', key_poisoned(n)) end
if call('HLEN', key_poison()) == 1 then call('DEL', key_poison()) end
return {'OK', number(removed)}
