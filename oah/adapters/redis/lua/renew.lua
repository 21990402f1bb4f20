-- purpose: Renew the leases a worker lists and report each as extended, expired or lost. Sessions that it owns but does
--   not list go back to ready, except that parked ones are only reported unless marked agentless.
-- args: worker lease_ms:int counter:int
-- each pending: request
-- each held: session token
-- each agentless: session
-- repeatable: yes
-- over maxmemory: yes
-- returns: OK, number of listed leases, their states, number of sessions made ready, their IDs, then the IDs of
--   unlisted parked sessions
-- uses: transitions owning

local function renew_lease(session, token)
  local s = load_session(session)
  if not has_token(s, token) or s.worker ~= worker then return 'lost' end
  local deadline = deadline_of(session)
  if deadline and deadline > now() then
    call('ZADD', key_leases(), number(now() + lease_ms), session)
    return 'extended'
  end
  repair_lease(session)
  return 'expired'
end

local listed, answer = {}, {'OK', number(held_count)}
for session, token in each_held() do
  listed[session] = true
  answer[#answer + 1] = renew_lease(session, token)
end
local pending, agentless = {}, {}
for request in each_pending() do pending[request] = true end
for session in each_agentless() do agentless[session] = true end

local returned, unknown = {}, {}
for _, sid in ipairs(call('SMEMBERS', key_owned(worker))) do
  local s = not listed[sid] and load_session(sid)
  if s and s.worker ~= worker then
    call('SREM', key_owned(worker), sid)
  elseif s and not pending[s.request or ''] and (tonumber(s.counter) or 0) < counter then
    if s.state == 'leased' or agentless[sid] then
      to_ready(s, highest(s.class or 'interactive', s.pending), s.score)
      returned[#returned + 1] = sid
    else
      unknown[#unknown + 1] = sid
    end
  end
end
answer[#answer + 1] = number(#returned)
for _, sid in ipairs(returned) do answer[#answer + 1] = sid end
for _, sid in ipairs(unknown) do answer[#answer + 1] = sid end
return answer
