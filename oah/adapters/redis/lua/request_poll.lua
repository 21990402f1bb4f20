-- purpose: Notify workers to poll SQL, unless they already have an unread notification.
-- keys: global
-- each worker: worker
-- repeatable: yes
-- over maxmemory: yes
-- returns: OK

for worker in each_worker() do
  if call('LLEN', key_control(worker)) == 0 then call('LPUSH', key_control(worker), 'look') end
  call('EXPIRE', key_control(worker), 600)
end
return {'OK'}
