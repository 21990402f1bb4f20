-- purpose: Stop counting sessions against a cap when they have no active run in SQL and are not leased.
-- args: group
-- each session: session
-- repeatable: yes
-- over maxmemory: yes
-- returns: OK, number of sessions removed
-- uses: session slots

local dropped = 0
for session in each_session() do
  if load_session(session).state ~= 'leased' then dropped = dropped + leave_group(group, session) end
end
if dropped > 0 then wake_unfull() end
return {'OK', number(dropped)}
