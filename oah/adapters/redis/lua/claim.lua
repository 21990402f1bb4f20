-- purpose: Atomically choose sessions, lease them to the worker under a token and count them against their caps. The
--   order is by class, then by the workspace's turn, then by priority, then by age.
-- args: worker request lease_ms:int counter:int want:int suspect_place:flag resumes_only:flag slots:int? lends:flag
-- each pick: lane class
-- each turn: class
-- each weight: profile weight:int
-- each avoided: lane workspace trial others
-- each barred: workspace class weight:int
-- repeatable: yes, a repeated request returns the sessions it already claimed
-- over maxmemory: no
-- returns: OK | REBUILDING, 1 if more work remains, the slots of a session that was next but did not fit or 0, ms until
--   the next due time or -1, ms since the last tick or -1, then per session: session, token, 1 if it was parked, class,
--   slots
-- uses: take classes

local taken, more, needed = {}, false, 0
local idle = slots or math.huge

local function fits(lane) return weight_of(lane) <= idle end

local function take(s)
  if s.state == 'parked' then take_parked(s) else take_ready(s) end
  taken[#taken + 1] = s
  idle = idle - weight_of(s.lane)
end

-- Claim the parked sessions whose runs resume, and add the other ones to their queues.
local function take_resumed()
  for _, s in ipairs(list_called()) do
    if s.pending ~= 'resume' then
      if not resumes_only then add_parked(queue_of(s.pending or s.class or 'interactive'), s) end
    elseif #taken < want and idle > 0 then
      take(s)
    else
      more = true
    end
  end
end

-- Claim sessions in their order, giving up after 64 stale entries or capped workspaces.
local function take_in_order()
  local used, attempts = 0, 64
  if not suspect_place then close_queue('suspect') end
  while #taken < want and idle > 0 and attempts > 0 do
    local queue, turn, position = next_queue(used)
    if not queue then return end
    local s, overtaken = next_session(queue, turn.ws)
    if not s then
      attempts = attempts - 1
    elseif fits(s.lane) then
      used = position
      charge_turn(queue, turn, s.lane)
      if overtaken then count_overtake(overtaken) end
      take(s)
      if queue.class == 'suspect' then close_queue('suspect') end
    else
      needed = math.max(needed, weight_of(s.lane))
      if not lends then return end
      narrow_queue(queue, fits)
    end
  end
end

local function next_due()
  local soonest
  for _, key in ipairs({key_due(), key_held()}) do
    local first = call('ZRANGE', key, 0, 0, 'WITHSCORES')
    local at = tonumber(first[2] or nil)
    if at and at < math.huge and (not soonest or at < soonest) then soonest = at end
  end
  return soonest and number(math.max(0, soonest - now())) or '-1'
end

if epoch_state ~= 'open' then return {'REBUILDING'} end
if call('GET', key_claim(worker)) == request then
  taken = taken_before()
else
  take_resumed()
  take_in_order()
  save_counters()
  more = announce_rest() or more
  if #taken > 0 then call('SET', key_claim(worker), request) end
end
local ticked_at = tonumber(call('HGET', key_epoch(), 'ticked_at') or nil)
local tick_age = ticked_at and number(math.max(0, now() - ticked_at)) or '-1'
local answer = {'OK', more and '1' or '0', number(needed), next_due(), tick_age}
for _, s in ipairs(taken) do
  answer[#answer + 1] = s.id
  answer[#answer + 1] = s.token
  answer[#answer + 1] = s.token == request and '0' or '1'
  answer[#answer + 1] = s.class
  answer[#answer + 1] = number(weight_of(s.lane))
end
return answer
