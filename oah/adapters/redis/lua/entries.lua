-- purpose: List a range of a ready set and check each entry against its session hash, for repair and diagnostics.
-- args: lane class ws:text? first:int count:int
-- repeatable: yes, it only reads
-- over maxmemory: yes
-- returns: OK, then per entry: session, and 'well' (consistent), 'torn' (missing from another index) or 'stray'
--   (contradicted by the session hash)
-- uses: consistency

local key = ws and key_ready(lane, class, ws) or key_since(lane, class)
local answer = {'OK'}
for _, sid in ipairs(call('ZRANGE', key, first, first + count - 1)) do
  local s = load_session(sid)
  answer[#answer + 1] = sid
  answer[#answer + 1] = not confirms(s, lane, class, ws) and 'stray' or is_fully_indexed(s) and 'well' or 'torn'
end
return answer
