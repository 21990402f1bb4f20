-- purpose: Replace all global, profile and pool caps with the values from SQL.
-- each cap: group limit:int
-- repeatable: yes
-- over maxmemory: yes
-- returns: OK
-- uses: caps

call('DEL', key_caps())
for group, limit in each_cap() do call('HSET', key_caps(), group, number(limit)) end
wake_unfull()
return {'OK'}
