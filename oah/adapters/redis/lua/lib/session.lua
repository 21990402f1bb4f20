-- Load and save session hashes. All fields are read at once, and only changed fields are written back. `pending` is
-- the class of the work that was enqueued while the session was leased or parked. Its stored name is `heard`.
-- `overtaken` counts the warm sessions that were claimed in place of this one.

local FIELDS = {'state', 'lane', 'ws', 'class', 'score', 'worker', 'token', 'request', 'counter', 'heard', 'until', 'reasons',
  'priority', 'overtaken'}
local ATTRIBUTES = {heard = 'pending'}
local RANK = {resume = 1, interactive = 2, subagent = 3, background = 4, suspect = 5}

-- Return whether the fields are valid for the session's state.
local function is_valid(s)
  if s.class and not RANK[s.class] or s.pending and not RANK[s.pending] then return false end
  if s.state == 'held' then return true end
  if not s.lane or not s.ws then return false end
  if s.state == 'ready' then return s.class and tonumber(s.score) and tonumber(s.priority or 0) end
  return (s.state == 'leased' or s.state == 'parked') and s.worker and s.token
end

-- `old` has the stored values in FIELDS order, with false for a missing one. All fields are set in one table
-- constructor, so that Lua does not have to grow the table.
local function build_session(sid, old)
  return {
    id = sid, old = old, state = old[1] or nil, lane = old[2] or nil, ws = old[3] or nil, class = old[4] or nil,
    score = old[5] or nil, worker = old[6] or nil, token = old[7] or nil, request = old[8] or nil,
    counter = old[9] or nil, pending = old[10] or nil, ['until'] = old[11] or nil, reasons = old[12] or nil,
    priority = old[13] or nil, overtaken = old[14] or nil,
  }
end

local function load_session(sid)
  local s = build_session(sid, call('HMGET', key_session(sid), unpack(FIELDS)))
  if is_valid(s) then return s end
  for n = 1, #FIELDS do
    if s.old[n] then
      set_aside(key_session(sid))
      s = build_session(sid, {})
      break
    end
  end
  s.state = 'idle'
  return s
end

-- Scratch lists of save_session, reused to save allocations.
local changed_fields, gone_fields = {}, {}

local function save_session(s)
  local old, changed, gone = s.old, 0, 0
  for n = 1, #FIELDS do
    local field = FIELDS[n]
    local value = s[ATTRIBUTES[field] or field]
    if value == nil then
      if old[n] then
        gone = gone + 1
        gone_fields[gone], old[n] = field, false
      end
    elseif value ~= old[n] then
      changed = changed + 2
      changed_fields[changed - 1], changed_fields[changed], old[n] = field, value, value
    end
  end
  if gone > 0 then call('HDEL', key_session(s.id), unpack(gone_fields, 1, gone)) end
  if changed > 0 then call('HSET', key_session(s.id), unpack(changed_fields, 1, changed)) end
end

local function forget_session(s)
  call('DEL', key_queue(s.id), key_session(s.id))
  s.state, s.old = 'idle', {}
end

local function set_priority(s, priority) s.priority = priority ~= 0 and number(priority) or nil end

-- Return the ready set score, which sorts by priority and then by age. Each priority level shifts the score by 1e12. A
-- double represents the largest shift (100 levels) plus the sequence counter exactly.
local function rank_of(s)
  return s.priority and number(tonumber(s.score) - tonumber(s.priority) * 1e12) or s.score
end

-- Return the more urgent of two classes. A suspect session always stays suspect.
local function highest(one, other)
  if not one or not other then return one or other end
  if one == 'suspect' or other == 'suspect' then return 'suspect' end
  return RANK[one] <= RANK[other] and one or other
end
