-- purpose: Push one wake token per lane, up to 64 in each list.
-- epoch: none
-- each lane: lane
-- repeatable: yes, extra tokens are harmless
-- over maxmemory: yes
-- returns: OK
-- uses: wake

for lane in each_lane() do wake(lane) end
return {'OK'}
