-- purpose: List all registered worker incarnations with their reports.
-- keys: global
-- repeatable: yes, it only reads
-- over maxmemory: yes
-- returns: OK, then per incarnation: worker, report ('' if it has expired), server time of the last report in ms

local answer = {'OK'}
for _, worker in ipairs(call('ZRANGE', key_workers(), 0, -1)) do
  local found = call('HMGET', key_worker(worker), 'report', 'seen')
  answer[#answer + 1] = worker
  answer[#answer + 1] = found[1] or ''
  answer[#answer + 1] = found[2] or ''
end
return answer
