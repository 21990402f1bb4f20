-- Set and clear holds on held or parked sessions. The caller saves the session hash.
-- uses: session wake

-- Record the hold's reasons and index the session by the earliest end time. The session's state is unchanged.
local function set_hold(s, reasons, until_in_ms)
  local was_timed = s['until']
  s.reasons = reasons
  s['until'] = until_in_ms and number(now() + until_in_ms) or nil
  call('ZADD', key_held(), s['until'] or '+inf', s.id)
  if until_in_ms and not was_timed and s.lane and call('ZRANK', key_held(), s.id) == 0 then
    wake(s.lane) -- a worker learns the new earliest end time from its next claim
  end
end

local function end_hold(s)
  if s.state == 'held' or s.reasons or s['until'] then call('ZREM', key_held(), s.id) end
  s['until'], s.reasons = nil, nil
end
