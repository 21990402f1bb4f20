-- purpose: Dequeue sessions that have no eligible runs left. Ready sessions become idle, and parked sessions leave
--   their owner's ready set.
-- each session: session
-- repeatable: yes; the caller then rechecks SQL and calls ensure if a run is eligible
-- over maxmemory: yes
-- returns: OK, then per session: state
-- uses: transitions

local answer = {'OK'}
for session in each_session() do
  local s = load_session(session)
  if s.state == 'ready' then
    to_idle(s)
  elseif s.state == 'parked' then
    call('ZREM', key_owner_ready(s.worker), session)
    s.pending = nil
    save_session(s)
  end
  answer[#answer + 1] = s.state
end
return answer
