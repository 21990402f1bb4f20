-- Helpers that claim sessions one at a time. They use the arguments of claim.lua.
-- uses: transitions owning

local function take_new(s)
  s.request, s.counter = request, number(counter)
  own(s, worker, request, now() + lease_ms, false)
  save_session(s)
end

-- Claim a parked session. It keeps its token and takes the class of its pending work.
local function take_parked(s)
  call('ZREM', key_owner_ready(worker), s.id)
  end_hold(s)
  s.request, s.counter = request, number(counter)
  s.class, s.pending = s.pending or s.class or 'interactive', nil
  own(s, worker, s.token, now() + lease_ms, false)
  save_session(s)
end

local limits = {}

local function limits_of(ws)
  if not limits[ws] then limits[ws] = call('HMGET', key_ws(ws), 'weight', 'cap') end
  return tonumber(limits[ws][1] or nil) or 1, tonumber(limits[ws][2] or nil)
end

-- Of a workspace that it avoids, the worker may claim one trial (an ID, '*' for any, or '' for none) and a list of others.
local avoided = {}
for lane, ws, trial, others in each_avoided() do avoided[lane .. ' ' .. ws] = {trial = trial, others = others} end

local function first_allowed(lane, class, ws, rule)
  local first, lowest
  for sid in string.gmatch(rule.trial .. ' ' .. rule.others, '%S+') do
    local score = tonumber(call('ZSCORE', key_ready(lane, class, ws), sid) or nil)
    if score and (not first or score < lowest) then first, lowest = sid, score end
  end
  return first
end

local function is_avoided(lane, class, ws)
  local rule = avoided[lane .. ' ' .. ws]
  return rule and rule.trial ~= '*' and not first_allowed(lane, class, ws, rule)
end

local function pop_ready(lane, class, ws)
  local rule = avoided[lane .. ' ' .. ws]
  if rule and rule.trial ~= '*' then
    local sid = first_allowed(lane, class, ws, rule)
    call('ZREM', key_ready(lane, class, ws), sid)
    return sid
  end
  if rule then rule.trial = '' end
  return call('ZPOPMIN', key_ready(lane, class, ws))[1]
end

-- Claim the workspace's first ready session. Return false if there is none, the entry is stale or the workspace is
-- capped.
local function take_next(lane, class, ws, at)
  local weight, cap = limits_of(ws)
  if at_cap(ws, cap) then
    cap_out(lane, class, ws)
    return false
  end
  local sid = pop_ready(lane, class, ws)
  if not sid then
    leave_ring(lane, class, ws)
    return false
  end
  call('ZREM', key_since(lane, class), sid)
  local s = load_session(sid)
  if s.state ~= 'ready' or s.lane ~= lane or s.class ~= class or s.ws ~= ws then
    if call('EXISTS', key_ready(lane, class, ws)) == 0 then leave_ring(lane, class, ws) end
    return false
  end
  unbind(s)
  take_new(s)
  advance_ring(lane, class, ws, at, weight)
  return s
end

local barred = {}
for ws, class in each_barred() do barred[ws .. ' ' .. class] = true end

local function is_barred(ws, class) return barred[ws .. ' ' .. class] end

-- Return the workspace whose turn it is and its virtual time, passing over those that the worker avoids or bars.
local function first_in_ring(lane, class)
  local ring = call('ZRANGE', key_ring(lane, class), 0, avoided_count + barred_count, 'WITHSCORES')
  for n = 1, #ring, 2 do
    local ws = ring[n]
    if not (is_avoided(lane, class, ws) or is_barred(ws, class)) then return ws, tonumber(ring[n + 1]) end
  end
end

-- Claim sessions up to `limit`, giving up after 64 stale entries or capped workspaces. Return true if nothing claimable
-- remains.
local function take_ready(taken, lane, class, limit)
  local attempts = 64
  while #taken < limit and attempts > 0 do
    local ws, at = first_in_ring(lane, class)
    if not ws then return true end
    if full(lane) then
      wait_for_cap(lane)
      return true
    end
    local s = take_next(lane, class, ws, at)
    if s then taken[#taken + 1] = s else attempts = attempts - 1 end
  end
end

local function taken_before()
  local taken = {}
  for _, sid in ipairs(call('SMEMBERS', key_owned(worker))) do
    local s = load_session(sid)
    if s.state == 'leased' and s.worker == worker and s.request == request then taken[#taken + 1] = s end
  end
  return taken
end
