-- Runs several calls of a script, which precedes this file as the function run.
-- KEYS: those of each call in turn.
-- ARGV: the first call's arguments, then those of each other call that vary. The last two
-- are the number of calls, and a character for each argument: 1 if it varies, or else 0.
-- Returns each call's reply, or its error as a plain string.

-- On a full server, one call's first write would admit the writes of all later calls.
if type(redis.pcall('ZADD', KEYS[2], 'XX', 0, '')) == 'table' then
  return {err = 'UNMERGE the server refuses writes'}
end
local allKeys, allArgs = KEYS, ARGV
local count, varies = allArgs[#allArgs - 1] + 0, {string.byte(allArgs[#allArgs], 1, -1)}
local keyCount, argCount, one = #allKeys / count, #varies, string.byte('1')
-- The calls share two tables, which run may change.
local keys, args, replies, nextArg = {}, {}, {}, 1
for i = 1, count do
  local base = (i - 1) * keyCount
  for j = 1, keyCount do keys[j] = allKeys[base + j] end
  for j = 1, argCount do
    if i == 1 or varies[j] == one then
      args[j], nextArg = allArgs[nextArg], nextArg + 1
    else
      args[j] = allArgs[j]
    end
  end
  local ok, reply = pcall(run, keys, args)
  replies[i] = not ok and type(reply) == 'table' and reply.err or reply
end
return replies
