-- purpose: Report how long ago each registered worker incarnation last reported.
-- keys: global
-- each worker: worker
-- repeatable: yes, it only reads
-- over maxmemory: yes
-- returns: OK, then per worker: elapsed ms, or -1 if it is not registered

local answer = {'OK'}
for worker in each_worker() do
  local seen = tonumber(call('ZSCORE', key_workers(), worker) or nil)
  answer[#answer + 1] = seen and number(math.max(0, now() - seen)) or '-1'
end
return answer
