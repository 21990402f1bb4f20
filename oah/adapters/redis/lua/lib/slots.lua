-- Track the sessions that hold a slot per workspace (`ws:<id>`), per profile and overall. A workspace at its cap leaves
-- its rings and rejoins when a slot is freed. A paused workspace has a cap of 0.
-- uses: ring wake caps

-- Whether any workspace is capped, cached for this call.
local any_capped

local function enter_slot(s)
  local workspace, profile, all = 'ws:' .. s.ws, profile_of(s.lane), 'all'
  call('SADD', key_active(workspace), s.id)
  call('SADD', key_active(profile), s.id)
  call('SADD', key_active(all), s.id)
end

local function at_cap(ws, cap)
  local group = 'ws:' .. ws
  return cap and (cap == 0 or call('SCARD', key_active(group)) >= cap)
end

local function cap_of(ws)
  return tonumber(call('HGET', key_ws(ws), 'cap') or nil)
end

-- Remove the workspace from this ring until it is below its cap.
local function cap_out(lane, class, ws)
  leave_ring(lane, class, ws)
  any_capped = true
  call('SADD', key_capped(), ws)
  call('SADD', key_capped_rings(ws), ring_field(lane, class))
end

-- Return the workspace to its rings if it is below its cap.
local function uncap(ws)
  if any_capped == nil then any_capped = call('EXISTS', key_capped()) == 1 end
  if not any_capped or call('SISMEMBER', key_capped(), ws) == 0 or at_cap(ws, cap_of(ws)) then return end
  local rings = call('SMEMBERS', key_capped_rings(ws))
  call('DEL', key_capped_rings(ws))
  call('SREM', key_capped(), ws)
  for _, field in ipairs(rings) do
    local lane, class = string.match(field, '^(%S+) (%S+)$')
    if lane then
      if call('EXISTS', key_ready(lane, class, ws)) == 1 then enter_ring(lane, class, ws) end
      wake(lane) -- also for a parked session, which is in no ring
    end
  end
end

local function leave_group(group, sid)
  local left = call('SREM', key_active(group), sid)
  local ws = string.match(group, '^ws:(.+)')
  if ws and left == 1 then uncap(ws) end
  return left
end

local function leave_slot(s)
  local workspace, profile, all = 'ws:' .. s.ws, profile_of(s.lane), 'all'
  if call('SREM', key_active(workspace), s.id) == 1 then uncap(s.ws) end
  call('SREM', key_active(profile), s.id)
  call('SREM', key_active(all), s.id)
  wake_unfull()
end
