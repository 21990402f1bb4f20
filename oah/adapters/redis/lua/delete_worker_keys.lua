-- purpose: Delete a departed worker's dispatch keys if it holds no leases. Remaining leases are left for recovery.
-- args: worker
-- epoch: none
-- repeatable: yes
-- over maxmemory: yes
-- returns: OK, then 1 if the worker holds no leases, otherwise 0

local left = call('SCARD', key_owned(worker))
if left == 0 then call('DEL', key_owner_ready(worker), key_claim(worker)) end
return {'OK', left == 0 and '1' or '0'}
