-- Grants several exclusive locks, or none.
-- KEYS: record, queue, holders and mark of each. ARGV: channel, then retention, owner and TTL of each.
-- Returns {1, tokens...}, or {0, index of a request, its refusal}.
local function refusalOf(lock, owner)
  local existing = findGrant(lock, owner)
  if existing then return existing.kind ~= 'x1' and {2} end
  local limit = limitInForce(lock)
  if limit then return limit == 1 and held(lock, 0, 0) or {1, limit} end
end

if paused then return {0, 1, {3, '', 0, 0, 0, 0}} end
local locks = {}
for i = 1, #KEYS / 4 do
  locks[i] = open(KEYS[4 * i - 3], ARGV[3 * i - 1], KEYS[4 * i])
  local refusal = save(locks[i], refusalOf(locks[i], ARGV[3 * i]))
  if refusal then return {0, i, refusal} end
end
requireMemory()

local newOwners = {}
local function grantAll()
  local reply = {1}
  for i, lock in ipairs(locks) do
    local owner, ttl = ARGV[3 * i], ARGV[3 * i + 1]
    if lock.sole then
      renew(lock, lock.sole, ttl)
    else
      newOwners[i] = owner
      grant(lock, {owner = owner, kind = 'x1', ttl = ttl, channel = ARGV[1]}, now + ttl)
    end
    reply[i + 1] = save(lock, lock.sole.token)
  end
  return reply
end

local ok, result = pcall(grantAll)
if ok then return result end
for i, owner in pairs(newOwners) do undoGrant(locks[i], owner) end
error(result, 0)
