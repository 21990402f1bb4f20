-- purpose: Move sessions that still have a lost owner's token to ready (keeping their scores), held or idle. Sessions
--   that are idle, as after a flush, are moved too.
-- each session: session token target lane ws class:text? until_in_ms:int? reasons priority:int
-- repeatable: yes, it has no effect once the token no longer matches
-- over maxmemory: yes
-- returns: OK, then per session: state ('other' if another token holds it), owner ('' unless parked with pending work)
-- uses: transitions owning

local function move(s, target, lane, ws, class, until_in_ms, reasons, priority)
  s.lane, s.ws = s.lane or lane, s.ws or ws
  if target == 'held' then return to_held(s, reasons, until_in_ms) end
  if target == 'ready' or s.pending then
    if class then set_priority(s, priority) end
    return to_ready(s, highest(class, s.pending) or s.class or 'interactive', s.score)
  end
  return to_idle(s)
end

local answer = {'OK'}
for session, token, target, lane, ws, class, until_in_ms, reasons, priority in each_session() do
  local s = load_session(session)
  local state = s.state
  if s.state == 'idle' or has_token(s, token) then
    -- Remove any lease entry without a session hash, or expire would list it forever.
    if s.state == 'idle' then call('ZREM', key_leases(), session) end
    state = move(s, target, lane, ws, class, until_in_ms, reasons, priority)
  elseif s.token then
    state = 'other'
  else
    call('ZREM', key_leases(), session)
  end
  answer[#answer + 1] = state
  answer[#answer + 1] = state == 'parked' and s.pending and s.worker or ''
end
return answer
