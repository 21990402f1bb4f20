-- Find the sessions that a claim may take, with the arguments of claim.lua. A *queue* has the candidates of one class:
-- `lanes` that may have ready sessions, and the worker's `parked` sessions with work. Both lists shrink during a claim.
-- The parked sessions are in *groups* with the same lane, workspace and priority, each in the order of age.
-- uses: transitions

local limits = {}

local function limits_of(ws)
  if not limits[ws] then limits[ws] = call('HMGET', key_ws(ws), 'weight', 'cap') end
  return tonumber(limits[ws][1] or nil) or 1, tonumber(limits[ws][2] or nil)
end

local function is_capped(ws)
  local _, cap = limits_of(ws)
  return at_cap(ws, cap)
end

local weights = {}
for profile, weight in each_weight() do weights['profile:' .. profile] = weight end

-- Return the number of slots that a run of the lane needs.
local function weight_of(lane) return weights[profile_of(lane)] or 1 end

local barred = {}
for ws, class, weight in each_barred() do barred[ws .. ' ' .. class .. ' ' .. weight] = true end

local function is_barred(lane, class, ws) return barred_count > 0 and barred[ws .. ' ' .. class .. ' ' .. weight_of(lane)] end

-- Of a workspace that it avoids, the worker may claim one trial (an ID, '*' for any, or '' for none) and a list of others.
local avoided = {}
for lane, ws, trial, others in each_avoided() do avoided[lane .. ' ' .. ws] = {trial = trial, others = others} end

local function first_allowed(lane, class, ws, rule)
  local first, lowest
  for sid in string.gmatch(rule.trial .. ' ' .. rule.others, '%S+') do
    local score = tonumber(call('ZSCORE', key_ready(lane, class, ws), sid) or nil)
    if score and (not first or score < lowest) then first, lowest = sid, score end
  end
  return first, lowest
end

local function is_avoided(lane, class, ws)
  local rule = avoided[lane .. ' ' .. ws]
  return rule and rule.trial ~= '*' and not first_allowed(lane, class, ws, rule)
end

-- Return the lane's next workspace, passing over those that the worker avoids or bars. A cap leaves the lane with none.
local function first_in_ring(lane, class)
  for _, ws in ipairs(call('ZRANGE', key_ring(lane, class), 0, avoided_count + barred_count)) do
    if not (is_avoided(lane, class, ws) or is_barred(lane, class, ws)) then
      if not full(lane) then return ws end
      wait_for_cap(lane)
      return nil
    end
  end
end

-- Return the ID and the rank of the workspace's first session that the worker may claim in this lane.
local function first_ready(lane, class, ws)
  local rule = avoided[lane .. ' ' .. ws]
  if rule and rule.trial ~= '*' then return first_allowed(lane, class, ws, rule) end
  local first = call('ZRANGE', key_ready(lane, class, ws), 0, 0, 'WITHSCORES')
  if not first[1] then leave_ring(lane, class, ws) end
  return first[1], tonumber(first[2] or nil)
end

local function priority_of(s) return tonumber(s.priority or 0) or 0 end

local function add_parked(queue, s)
  local name = s.lane .. ' ' .. s.ws .. ' ' .. (s.priority or '')
  if not queue.groups[name] then
    queue.groups[name] = {lane = s.lane, ws = s.ws, priority = priority_of(s)}
    table.insert(queue.parked, queue.groups[name])
  end
  table.insert(queue.groups[name], s)
end

-- Return whether a group may start a run. If a cap prevents that, its lane is woken when the cap has room.
local function may_start(group, class)
  if is_capped(group.ws) then
    cap_out(group.lane, class, group.ws)
    return false
  end
  if full(group.lane) then
    wait_for_cap(group.lane)
    return false
  end
  return not is_barred(group.lane, class, group.ws)
end
