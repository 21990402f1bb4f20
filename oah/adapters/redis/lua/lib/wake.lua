-- Wake tokens notify workers that block on a lane. A lost token adds latency but never loses a run. Each list holds at
-- most 64 tokens, and its length is read once per call.

local tokens = {}

local function wake(lane)
  local waiting = tokens[lane] or call('LLEN', key_wake(lane))
  if waiting < 64 then waiting = call('LPUSH', key_wake(lane), '1') end
  tokens[lane] = waiting
end
