-- Renews grants.
-- KEYS: the record of each, with or without its holders.
-- ARGV: retention, then owner, token and TTL of each.
-- Returns for each 1, lostStatus or an error. Errors are plain strings, because some
-- clients stop reading a list at a nested error.
local count = (#ARGV - 1) / 3

local function extend(key, owner, token, ttl)
  if #KEYS == count and read(key).kind then return 'TRYAGAIN the set of holders was not declared' end
  local lock = open(key, ARGV[1])
  local g = findGrant(lock, owner)
  if not g or g.token ~= tonumber(token) then return save(lock, lostStatus(lock)) end
  -- Either the request is late, or the clock has just been set forward. Renewing in the first case
  -- would block the key for a holder that has given up. The client knows which when it repeats.
  local knownGain = boundTime(0) - boundTime(g.ttl)
  if g.expires <= now - knownGain then return save(lock, 'TRYAGAIN the renewal is late, or the clock has jumped') end
  renew(lock, g, ttl)
  return save(lock, 1)
end

local results = {}
for i = 1, count do
  local ok, result = pcall(extend, KEYS[(i - 1) * #KEYS / count + 1], ARGV[3 * i - 1], ARGV[3 * i], ARGV[3 * i + 1])
  if type(result) == 'table' then result = result.err end
  -- The client must see this error to leave a demoted primary.
  if not ok and string.find(result, 'READONLY', 1, true) then return {err = result} end
  results[i] = result
end
return results
