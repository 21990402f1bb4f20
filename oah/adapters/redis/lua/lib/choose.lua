-- Choose the next session of a queue: by the workspace's turn, then by priority, then by age.
-- uses: candidates consistency

-- How often warm sessions of the same workspace and priority may overtake the cold session that is next.
local MAX_OVERTAKES = 8
-- With this many warm sessions waiting in a queue, they overtake without limit. Each cold start could add another.
local MAX_WAITING_WARM = 64

-- Return the queue's next turn, or nil if the queue is empty. A turn has the workspace, its lead, and the fields of the
-- clocks that compete for the slot. Only a worker that serves several pools has more than one such clock.
local function next_turn(queue)
  if not (queue.lanes[1] or queue.parked[1]) then return nil end
  local turn, seen = {clocks = {}}, {}
  local function consider(lane, ws)
    local field = turn_field(lane, queue.class)
    if seen[field .. ws] then return end
    seen[field .. ws] = true
    turn.clocks[field] = true
    local lead = lead_of(field, ws)
    if not turn.ws or lead < turn.lead then turn.ws, turn.lead = ws, lead end
  end
  for n = #queue.parked, 1, -1 do
    local group = queue.parked[n]
    if group[1].state ~= 'parked' then table.remove(group, 1) end -- the previous turn has taken it
    if group[1] and may_start(group, queue.class) then consider(group.lane, group.ws) else table.remove(queue.parked, n) end
  end
  for n = #queue.lanes, 1, -1 do
    local ws = first_in_ring(queue.lanes[n], queue.class)
    if ws then consider(queue.lanes[n], ws) else table.remove(queue.lanes, n) end
  end
  return turn.ws and turn
end

local function set_counter(stored, value) stored.value, stored.is_changed = value, true end

local function save_counters()
  for _, each in pairs(counters) do
    if each.is_changed then call('HSET', each.key, each.field, number(each.value)) end
  end
end

-- Charge the workspace for its turn, in the pool and in every ring of the queue. `lane` supplies the session.
local function charge_turn(queue, turn, lane)
  local ws = turn.ws
  local unused = counter_of(key_ws(ws), unused_field(lane, queue.class))
  if unused.value > 0 then
    set_counter(unused, unused.value - 1)
    return
  end
  local cost = 1 / math.max(limits_of(ws), 1)
  for field in pairs(turn.clocks) do
    local present = counter_of(key_rings(), field)
    set_counter(present, present.value + math.max(turn.lead, 0))
    set_counter(counter_of(key_ws(ws), field), present.value + cost)
  end
  for _, each in ipairs(queue.lanes) do call('ZADD', key_ring(each, queue.class), 'XX', 'INCR', number(cost), ws) end
end

local function is_ahead(group, other)
  if group.priority ~= other.priority then return group.priority > other.priority end
  return group[1].ready_score < other[1].ready_score
end

-- Return the workspace's first warm session.
local function first_warm(queue, ws)
  local first
  for _, group in ipairs(queue.parked) do
    if group.ws == ws and (not first or is_ahead(group, first)) then first = group end
  end
  return first and first[1]
end

local function count_warm(queue)
  local count = 0
  for _, group in ipairs(queue.parked) do count = count + #group end
  return count
end

-- Return the lane and the ID of the workspace's first ready session in any lane.
local function first_cold(queue, ws)
  local first_lane, first, lowest
  for _, lane in ipairs(queue.lanes) do
    local sid, rank = first_ready(lane, queue.class, ws)
    if sid and (not first or rank < lowest) then first_lane, first, lowest = lane, sid, rank end
  end
  return first_lane, first
end

-- Return the workspace's next session, and the older cold session that it overtakes. Return nothing after removing a
-- stale entry or a capped workspace.
local function next_session(queue, ws)
  if is_capped(ws) then
    for _, lane in ipairs(queue.lanes) do
      if call('ZSCORE', key_ring(lane, queue.class), ws) then cap_out(lane, queue.class, ws) end
    end
    return nil
  end
  local warm = first_warm(queue, ws)
  local lane, sid = first_cold(queue, ws)
  if not sid then return warm end
  local cold = load_session(sid)
  if not confirms(cold, lane, queue.class, ws) then
    unindex_ready({id = sid, lane = lane, class = queue.class, ws = ws})
    return nil
  end
  if not warm or priority_of(warm) < priority_of(cold) then return cold end
  if priority_of(warm) > priority_of(cold) or warm.ready_score < tonumber(cold.score) then return warm end
  if (tonumber(cold.overtaken or 0) or 0) >= MAX_OVERTAKES and count_warm(queue) < MAX_WAITING_WARM then return cold end
  return warm, cold
end
