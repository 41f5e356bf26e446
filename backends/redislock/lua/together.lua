
-- Runs a batch of calls of one script, which precedes this as the function one.
-- KEYS: all keys of each call. ARGV: number of keys per call, number of own arguments
-- per call, the arguments that all calls share, then each call's own.
-- Returns each call's result, or its error as a string.
local width, own = tonumber(ARGV[1]), tonumber(ARGV[2])
local count = #KEYS / width
local before = #ARGV - count * own
local keys, args = {}, {}
return each(count, function(i)
  for j = 1, width do keys[j] = KEYS[width * (i - 1) + j] end
  for j = 1, own do args[j] = ARGV[before + own * (i - 1) + j] end
  for j = 3, before do args[own + j - 2] = ARGV[j] end
  return one(keys, args)
end)
