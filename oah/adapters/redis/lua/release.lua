-- purpose: Move leased sessions with a matching token back to ready in the given class, keeping their scores.
-- each session: session token class
-- repeatable: yes, it has no effect once the token no longer matches
-- over maxmemory: yes
-- returns: OK, then per session: state ('other' if another token holds it), owner ('' unless parked with pending work)
-- uses: transitions owning

local answer = {'OK'}
for session, token, class in each_session() do
  local s = load_session(session)
  local state = s.state
  if has_token(s, token) and s.state == 'leased' then
    state = to_ready(s, highest(class, s.pending), s.score)
  elseif s.token and s.token ~= token then
    state = 'other'
  end
  answer[#answer + 1] = state
  answer[#answer + 1] = state == 'parked' and s.pending and s.worker or ''
end
return answer
