-- Runs several calls of a script, which precedes this file as the function run.
-- KEYS and ARGV: those of each call in turn. The last argument is the number of calls.
-- Returns each call's reply, or its error as a plain string.

-- On a full server, one call's first write would admit the writes of all later calls.
if type(redis.pcall('ZADD', KEYS[2], 'XX', 0, '')) == 'table' then
  return {err = 'UNMERGE the server refuses writes'}
end
local count, replies = tonumber(table.remove(ARGV)), {}
local keys, args, slice = #KEYS / count, #ARGV / count, _G.unpack
for i = 1, count do
  local ok, reply = pcall(run, {slice(KEYS, (i - 1) * keys + 1, i * keys)}, {slice(ARGV, (i - 1) * args + 1, i * args)})
  replies[i] = not ok and type(reply) == 'table' and reply.err or reply
end
return replies
