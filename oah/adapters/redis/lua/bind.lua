-- purpose: Move leased sessions with a matching token, or ready sessions if no token is given, to a host-specific ready
--   set, keeping their scores, and schedule a check that the host is still available. A claim that ends here has
--   started no run, so the workspace gets its turn back.
-- each session: session token:text? class host wait_ms:int
-- repeatable: yes, it has no effect once the token no longer matches or the session is in that set
-- over maxmemory: yes
-- returns: OK, then per session: state ('other' if another token holds it), owner ('' unless parked with pending work)
-- uses: transitions owning

local answer = {'OK'}
for session, token, class, host, wait_ms in each_session() do
  local s = load_session(session)
  local state = s.state
  if token and has_token(s, token) and s.state == 'leased' then
    call('HINCRBY', key_ws(s.ws), unused_field(s.lane, s.class or class), 1)
    call('ZADD', key_affinity(), number(now() + wait_ms), session)
    state = to_ready(s, highest(class, s.pending), s.score, host)
  elseif not token and s.state == 'ready' and host_of(s.lane) ~= host then
    state = to_ready(s, highest(class, s.class), s.score, host)
    call('ZADD', key_affinity(), number(now() + wait_ms), session)
  elseif s.token and s.token ~= token then
    state = 'other'
  end
  answer[#answer + 1] = state
  answer[#answer + 1] = state == 'parked' and s.pending and s.worker or ''
end
return answer
