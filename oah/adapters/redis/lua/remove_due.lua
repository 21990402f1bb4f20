-- purpose: Remove runs that are no longer deferred in SQL from the due set.
-- each due: run
-- repeatable: yes
-- over maxmemory: yes
-- returns: OK

for run in each_due() do
  call('ZREM', key_due(), run)
  call('HDEL', key_due_session(), run)
end
return {'OK'}
