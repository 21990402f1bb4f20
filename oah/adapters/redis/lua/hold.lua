-- purpose: Hold idle or ready sessions. An existing hold gains the new reasons, or is replaced if it has expired. A
--   parked session stays parked but leaves its owner's ready set.
-- each hold: session reasons until_in_ms:int?
-- repeatable: yes
-- over maxmemory: yes
-- returns: OK, then per hold: state
-- uses: transitions

local function join(one, other)
  local seen, all = {}, {}
  for reason in string.gmatch((one or '') .. ',' .. other, '[^,]+') do
    if not seen[reason] then
      seen[reason] = true
      all[#all + 1] = reason
    end
  end
  return table.concat(all, ',')
end

-- Merge a new hold into the existing one and keep the earlier end time. At that time, promotion reads the session's
-- holds from SQL and applies those that remain.
local function with(s, reasons, until_in_ms)
  local held_until = tonumber(s['until'])
  if held_until and held_until <= now() then return reasons, until_in_ms end
  local given = until_in_ms and now() + until_in_ms
  local first = held_until and given and math.min(held_until, given) or held_until or given
  return join(s.reasons, reasons), first and first - now()
end

local answer = {'OK'}
for session, reasons, until_in_ms in each_hold() do
  local s = load_session(session)
  if s.state == 'parked' then
    hold_parked(s, with(s, reasons, until_in_ms))
  elseif s.state ~= 'leased' then
    to_held(s, with(s, reasons, until_in_ms))
  end
  answer[#answer + 1] = s.state
end
return answer
