-- purpose: List the registered worker incarnations whose IDs have a prefix, optionally only those without a report.
-- keys: global
-- args: start expired:flag
-- repeatable: yes, it only reads
-- over maxmemory: yes
-- returns: OK, then the workers

local answer = {'OK'}
for _, worker in ipairs(call('ZRANGE', key_workers(), 0, -1)) do
  if string.sub(worker, 1, #start) == start and not (expired and call('HGET', key_worker(worker), 'report')) then
    answer[#answer + 1] = worker
  end
end
return answer
