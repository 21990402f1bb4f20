-- purpose: Open host-bound sessions to all workers of their lane, or postpone the host check if wait_ms is given.
-- each session: session wait_ms:int?
-- repeatable: yes
-- over maxmemory: yes
-- returns: OK, then per session: state
-- uses: transitions

local answer = {'OK'}
for session, wait_ms in each_session() do
  local s = load_session(session)
  if s.state ~= 'ready' or not host_of(s.lane) then
    call('ZREM', key_affinity(), session)
  elseif wait_ms then
    call('ZADD', key_affinity(), number(now() + wait_ms), session)
  else
    to_ready(s, s.class, s.score)
  end
  answer[#answer + 1] = s.state
end
return answer
