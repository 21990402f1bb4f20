-- purpose: Pop the head of each session's advisory run list after a run has started.
-- each head: session
-- repeatable: no, but the list is advisory and reconcile rewrites it
-- over maxmemory: yes
-- returns: OK

for session in each_head() do call('LPOP', key_queue(session)) end
return {'OK'}
