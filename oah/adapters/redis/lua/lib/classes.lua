-- Choose the class of each session of a claim. These helpers use the arguments of claim.lua.
-- uses: choose

local turns, has_turns = {}, {}
for class in each_turn() do
  turns[#turns + 1] = class
  has_turns[class] = true
end

-- The queues by class, and those without turns, which go first.
local queues, urgent = {}, {}

local function queue_of(class)
  if not queues[class] then
    queues[class] = {class = class, lanes = {}, parked = {}, groups = {}}
    if not has_turns[class] then urgent[#urgent + 1] = queues[class] end
  end
  return queues[class]
end

for lane, class in each_pick() do table.insert(queue_of(class).lanes, lane) end

local function close_queue(class)
  local queue = queue_of(class)
  queue.lanes, queue.parked = {}, {}
end

-- Remove the queue's lanes and groups whose lane does not pass the test.
local function narrow_queue(queue, is_kept)
  for n = #queue.lanes, 1, -1 do
    if not is_kept(queue.lanes[n]) then table.remove(queue.lanes, n) end
  end
  for n = #queue.parked, 1, -1 do
    if not is_kept(queue.parked[n].lane) then table.remove(queue.parked, n) end
  end
end

-- Return the next queue with work after the position `used` in `turns`, its workspace's turn, and its own position.
local function next_queue(used)
  for _, queue in ipairs(urgent) do
    local turn = next_turn(queue)
    if turn then return queue, turn, used end
  end
  for position = used + 1, used + #turns do
    local queue = queue_of(turns[(position - 1) % #turns + 1])
    local turn = next_turn(queue)
    if turn then return queue, turn, position end
  end
end

-- Wake other workers for the lanes that still have work, and return whether any work remains. Suspects do not count.
local function announce_rest()
  local remains = false
  for class, queue in pairs(queues) do
    if class ~= 'suspect' and next_turn(queue) then
      remains = true
      for _, lane in ipairs(queue.lanes) do wake(lane) end
    end
  end
  return remains
end
