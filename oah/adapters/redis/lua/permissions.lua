-- purpose: List the commands that the user's ACL forbids. Like every script, it is refused by a replica.
-- each command: command
-- epoch: none
-- repeatable: yes, it only reads
-- over maxmemory: yes
-- returns: OK, then the forbidden commands

local answer = {'OK'}
for command in each_command() do
  local words = {command}
  for _ = 0, 5 do -- the check raises an error until the number of arguments fits
    local checked, allowed = pcall(function() return redis.acl_check_cmd(unpack(words)) end)
    if checked then
      if not allowed then answer[#answer + 1] = command end
      break
    end
    words[#words + 1] = key_epoch()
  end
end
return answer
