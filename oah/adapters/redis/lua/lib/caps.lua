-- Global (`all`), profile (`profile:<name>`) and pool (`pool:<name>`) concurrency caps. A cap of 0 means paused. Usage
-- is the size of the set of sessions that hold a slot. A lane at any of its caps cannot be claimed from, and is woken
-- when a slot is freed.
-- uses: wake

local caps

-- Whether any lane is waiting on a cap, cached for this call.
local any_full

local profiles = {}

local function profile_of(lane)
  profiles[lane] = profiles[lane] or 'profile:' .. (string.match(lane, '/([^@]+)') or '')
  return profiles[lane]
end

local function pool_of(lane) return 'pool:' .. (string.match(lane, '^[^/]+') or '') end

local function reached(group)
  if not caps then
    caps = {}
    local read = call('HGETALL', key_caps())
    for n = 1, #read, 2 do caps[read[n]] = tonumber(read[n + 1]) end
  end
  local cap = caps[group]
  return cap and (cap == 0 or call('SCARD', key_active(group)) >= cap)
end

-- Return whether a cap currently blocks claims from the lane.
local function full(lane)
  return reached('all') or next(caps) and (reached(profile_of(lane)) or reached(pool_of(lane)))
end

-- Register the lane to be woken when capacity is available.
local function wait_for_cap(lane)
  any_full = true
  call('SADD', key_full(), lane)
end

local function wake_unfull()
  if any_full == false then return end
  any_full = false
  for _, lane in ipairs(call('SMEMBERS', key_full())) do
    if full(lane) then
      any_full = true
    else
      call('SREM', key_full(), lane)
      wake(lane)
    end
  end
end
