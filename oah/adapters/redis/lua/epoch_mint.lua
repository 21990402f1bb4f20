-- purpose: Replace the expected epoch with a new one in state rebuilding.
-- args: new seen:text? run_id:text? schema:int
-- epoch: none
-- repeatable: yes, a repeat with the same new ID returns 1 while the epoch is still rebuilding
-- over maxmemory: yes
-- returns: OK, then 1, or 0 if the current epoch is not the expected one

local found = call('HMGET', key_epoch(), 'id', 'state')
if found[1] == new and found[2] == 'rebuilding' then return {'OK', '1'} end
if (found[1] or nil) ~= seen then return {'OK', '0'} end
call('DEL', key_epoch())
call('HSET', key_epoch(), 'run_id', run_id or '', 'schema', number(schema), 'state', 'rebuilding', 'id', new)
return {'OK', '1'}
