-- purpose: Move a key that a client found to have the wrong type to a poison slot.
-- epoch: none
-- args: key
-- repeatable: yes
-- over maxmemory: yes
-- returns: OK

set_aside(key)
return {'OK'}
