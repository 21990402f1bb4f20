-- purpose: Store or withdraw a worker's offer, and report the claimable sessions and the other offers of its pool.
-- epoch: none
-- args: pool worker offer:text? ttl_ms:int
-- each pick: lane class
-- repeatable: yes
-- over maxmemory: yes
-- returns: OK, the worker's claimable parked sessions, the number of other offers, the claimable sessions of each pick,
--   then, if there are any, per other offer: worker, expiry in ms, offer
-- uses: caps

local SCAN_LIMIT = 64 -- maximum workspaces examined per ring, in claim order

local function store()
  for _, expired in ipairs(call('ZRANGEBYSCORE', key_offered(pool), '-inf', number(now()))) do
    call('ZREM', key_offered(pool), expired)
    call('HDEL', key_offers(pool), expired)
  end
  if not offer then
    call('ZREM', key_offered(pool), worker)
    call('HDEL', key_offers(pool), worker)
    return
  end
  call('ZADD', key_offered(pool), number(now() + ttl_ms), worker)
  call('HSET', key_offers(pool), worker, offer)
  if call('PTTL', key_offered(pool)) < ttl_ms or call('PTTL', key_offers(pool)) < 0 then
    call('PEXPIRE', key_offered(pool), ttl_ms)
    call('PEXPIRE', key_offers(pool), ttl_ms)
  end
end

local function room_of(group, cap)
  cap = tonumber(cap or nil)
  return cap and math.max(0, cap - call('SCARD', key_active(group))) or math.huge
end

local function count_claimable(lane, class)
  local count = 0
  for _, ws in ipairs(call('ZRANGE', key_ring(lane, class), 0, SCAN_LIMIT - 1)) do
    local room = room_of('ws:' .. ws, call('HGET', key_ws(ws), 'cap'))
    count = count + math.min(call('ZCARD', key_ready(lane, class, ws)), room)
  end
  if count == 0 then return 0 end
  for _, group in ipairs({'all', profile_of(lane), pool_of(lane)}) do
    count = math.min(count, room_of(group, call('HGET', key_caps(), group)))
  end
  return count
end

-- Count the worker's parked sessions that a claim would take.
local function count_parked()
  local count = 0
  for _, sid in ipairs(call('ZRANGE', key_owner_ready(worker), 0, 255)) do
    local ws, lane, pending = unpack(call('HMGET', key_session(sid), 'ws', 'lane', 'heard'))
    if pending == 'resume' or ws and lane and pending ~= 'suspect' and not full(lane)
      and room_of('ws:' .. ws, call('HGET', key_ws(ws), 'cap')) > 0 then
      count = count + 1
    end
  end
  return count
end

store()
local others = call('ZCARD', key_offered(pool)) - (offer and 1 or 0)
local answer = {'OK', number(count_parked()), number(others)}
local has_sessions, total = {}, 0
for _, lane in ipairs(call('SMEMBERS', key_lanes())) do has_sessions[lane] = true end
for lane, class in each_pick() do
  local count = has_sessions[lane] and count_claimable(lane, class) or 0
  total = total + count
  answer[#answer + 1] = number(count)
end
if total == 0 then return answer end
local offered = call('ZRANGE', key_offered(pool), 0, -1, 'WITHSCORES')
for n = 1, #offered, 2 do
  if offered[n] ~= worker then
    answer[#answer + 1] = offered[n]
    answer[#answer + 1] = number(tonumber(offered[n + 1]))
    answer[#answer + 1] = call('HGET', key_offers(pool), offered[n]) or ''
  end
end
return answer
