-- purpose: Set workspace weights and caps to the values from SQL.
-- each limit: ws weight:int cap:int?
-- repeatable: yes
-- over maxmemory: yes
-- returns: OK
-- uses: slots

for ws, weight, cap in each_limit() do
  call('HSET', key_ws(ws), 'weight', number(weight))
  if cap then call('HSET', key_ws(ws), 'cap', number(cap)) else call('HDEL', key_ws(ws), 'cap') end
  uncap(ws)
end
return {'OK'}
