-- Helpers included in every script. `call` tolerates corrupt data: it renames a key with an unreadable value to
-- poison:<n> and then treats the key as empty. The 100 poison keys are reused in rotation and expire after a week.
-- keys.py lists how each key is rebuilt.

local UNREADABLE = {'WRONGTYPE', 'not an integer', 'not a valid float', 'not a float', 'value is out of range'}

local function set_aside(key)
  local n = redis.pcall('HINCRBY', key_poison(), 'next', 1)
  if type(n) == 'table' then -- the poison index itself is corrupt
    redis.call('RENAME', key_poison(), key_poisoned(0))
    redis.call('EXPIRE', key_poisoned(0), 604800)
    n = redis.call('HINCRBY', key_poison(), 'next', 1)
    redis.call('HSET', key_poison(), 0, key_poison())
    if key == key_poison() then return end
  end
  n = n % 100
  if redis.call('EXISTS', key) == 1 then
    redis.call('RENAME', key, key_poisoned(n))
    redis.call('EXPIRE', key_poisoned(n), 604800)
    redis.call('HSET', key_poison(), n, key)
  end
end

local try_call, type = redis.pcall, type

local function call(command, key, ...)
  local answer = try_call(command, key, ...)
  if type(answer) ~= 'table' or not answer.err then return answer end
  local words = tostring(answer.err)
  for _, sign in ipairs(UNREADABLE) do
    if string.find(words, sign, 1, true) then
      set_aside(key)
      return redis.call(command, key, ...)
    end
  end
  return error(words)
end

local formatted = {}

-- Format numbers explicitly, because Lua would print large ones with an exponent. Integers are cached, because a batch
-- formats the same few values many times.
local function number(value)
  if not formatted[value] then
    if value ~= math.floor(value) then return string.format('%.6f', value) end
    formatted[value] = string.format('%.0f', value)
  end
  return formatted[value]
end

local clock

-- Return the server time in milliseconds, read once per script call.
local function now()
  if not clock then
    local time = redis.call('TIME')
    clock = tonumber(time[1]) * 1000 + math.floor(tonumber(time[2]) / 1000)
  end
  return clock
end
