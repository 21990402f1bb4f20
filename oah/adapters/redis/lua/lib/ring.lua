-- Weighted fair queuing across workspaces. Each lane and class has a ring: a sorted set of the workspaces with ready
-- sessions, scored by virtual time. A claim serves the workspace with the lowest virtual time and adds 1 / weight to
-- it. A workspace rejoins at the greater of its own virtual time and the ring's minimum, so idle time gives neither
-- credit nor penalty.

-- Return the host of a host-specific lane, or nil for any other lane.
local function host_of(lane) return string.match(lane, '@(.+)$') end

local function ring_field(lane, class) return lane .. ' ' .. class end

-- Ring memberships already confirmed during this call.
local in_ring = {}

local function enter_ring(lane, class, ws)
  local ring = key_ring(lane, class)
  if in_ring[ring .. ws] then return end
  in_ring[ring .. ws] = true
  if call('ZSCORE', ring, ws) then return end
  call('SADD', key_lanes(), lane)
  if call('SISMEMBER', key_capped(), ws) == 1 then
    call('SADD', key_capped_rings(ws), ring_field(lane, class))
    in_ring[ring .. ws] = nil
    return
  end
  local own = tonumber(call('HGET', key_ws(ws), ring_field(lane, class)) or 0) or 0
  local first = call('ZRANGE', ring, 0, 0, 'WITHSCORES')
  local floor = tonumber(first[2] or call('HGET', key_rings(), ring_field(lane, class)) or 0) or 0
  call('ZADD', ring, number(math.max(own, floor)), ws)
end

-- Remove a workspace from the ring and save its virtual time, which is `at` or, if nil, its current score.
local function leave_ring(lane, class, ws, at)
  local ring = key_ring(lane, class)
  in_ring[ring .. ws] = nil
  local held_until = at or tonumber(call('ZSCORE', ring, ws) or nil)
  if not held_until then return end
  call('ZREM', ring, ws)
  if host_of(lane) then return end -- hosts are transient, so keep no state for them
  call('HSET', key_ws(ws), ring_field(lane, class), number(held_until))
  if call('EXISTS', ring) == 0 then call('HSET', key_rings(), ring_field(lane, class), number(held_until)) end
end

-- Advance the virtual time of `ws` after one of its sessions was claimed at virtual time `at`.
local function advance_ring(lane, class, ws, at, weight)
  local step = at + 1 / math.max(weight, 0.001)
  if call('EXISTS', key_ready(lane, class, ws)) == 1 then
    call('ZADD', key_ring(lane, class), number(step), ws)
  else
    leave_ring(lane, class, ws, step)
  end
end
