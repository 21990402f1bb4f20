-- purpose: Read the unexpired reports of the given workers, optionally only those that contain a text.
-- keys: global
-- args: containing:text?
-- each worker: worker
-- repeatable: yes, it only reads
-- over maxmemory: yes
-- returns: OK, then per report: worker, report, server time of the report in ms

local answer = {'OK'}
for worker in each_worker() do
  local found = call('HMGET', key_worker(worker), 'report', 'seen')
  if found[1] and (not containing or string.find(found[1], containing, 1, true)) then
    answer[#answer + 1] = worker
    answer[#answer + 1] = found[1]
    answer[#answer + 1] = found[2] or ''
  end
end
return answer
