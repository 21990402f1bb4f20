-- Session state transitions. The session hash is always written after the indexes.
-- uses: session ring wake slots holds

local function next_score() return number(call('INCR', key_seq())) end

local function index_ready(s)
  call('ZADD', key_ready(s.lane, s.class, s.ws), rank_of(s), s.id)
  call('ZADD', key_since(s.lane, s.class), 'NX', number(now()), s.id)
  enter_ring(s.lane, s.class, s.ws)
end

local function unindex_ready(s)
  local ready = key_ready(s.lane, s.class, s.ws)
  call('ZREM', ready, s.id)
  call('ZREM', key_since(s.lane, s.class), s.id)
  if call('EXISTS', ready) == 0 then leave_ring(s.lane, s.class, s.ws) end
end

-- Move a ready session to another class. It keeps its place and its age.
local function change_class(s, class)
  local since = call('ZSCORE', key_since(s.lane, s.class), s.id)
  unindex_ready(s)
  s.class = class
  if since then call('ZADD', key_since(s.lane, class), since, s.id) end
  index_ready(s)
  save_session(s)
  wake(s.lane)
end

-- Remove the session's host affinity.
local function unbind(s)
  if not host_of(s.lane) then return end
  call('ZREM', key_affinity(), s.id)
  s.lane = string.match(s.lane, '^[^@]+')
end

-- Remove the session from the indexes of its current state. The caller sets the new state and saves it.
local function leave(s)
  end_hold(s)
  if s.state == 'ready' then
    unindex_ready(s)
    unbind(s)
  elseif s.state == 'leased' or s.state == 'parked' then
    call('ZREM', key_leases(), s.id)
    call('SREM', key_owned(s.worker), s.id)
    if s.state == 'leased' then leave_slot(s) else call('ZREM', key_owner_ready(s.worker), s.id) end
    s.worker, s.token, s.request, s.counter = nil, nil, nil, nil
  end
end

-- Make the session ready in `class` at `score`, or last if that is nil. If `host` is given, only its workers can claim
-- it.
local function to_ready(s, class, score, host)
  leave(s)
  if host then s.lane = s.lane .. '@' .. host end
  s.state, s.class, s.score, s.pending = 'ready', class, score or next_score(), nil
  index_ready(s)
  save_session(s)
  wake(s.lane)
  return 'ready'
end

local function to_held(s, reasons, until_in_ms)
  leave(s)
  s.state, s.pending, s.score = 'held', nil, nil
  set_hold(s, reasons, until_in_ms)
  save_session(s)
  return 'held'
end

local function to_idle(s)
  leave(s)
  forget_session(s)
  return 'idle'
end

-- Hold a parked session. It keeps its owner but stays out of the owner's ready set until the hold ends.
local function hold_parked(s, reasons, until_in_ms)
  call('ZREM', key_owner_ready(s.worker), s.id)
  s.pending = nil
  set_hold(s, reasons, until_in_ms)
  save_session(s)
end

-- Add a parked session with pending work to its owner's ready set, unless it is held.
local function notify_owner(s, class)
  if s.reasons then return end
  s.pending = highest(s.pending, class)
  call('ZADD', key_owner_ready(s.worker), 'NX', next_score(), s.id)
  save_session(s)
end
