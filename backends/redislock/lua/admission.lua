-- Helpers of the scripts that acquire. A refusal is one of:
--   {0, holder, its token, its remaining time, position, ticket}
--   {1, the limit in force}
--   {2} if the owner holds the key as another kind
--   {3, the fields of 0} if grants are paused

-- Redis checks memory only at a script's first write, so test it before open.
local memoryTest = redis.pcall('ZADD', KEYS[1] .. ':q', 'XX', 0, '')

local function requireMemory()
  if type(memoryTest) == 'table' then error(memoryTest.err, 0) end
end

-- Returns the limit of the holders, or else of the first waiter other than owner.
local function limitInForce(lock, owner)
  if lock.sole or lock.kind then return limitOf(lock.kind or 'x1') end
  local t, rank = nextWaiter(lock, 0)
  if t and t.owner == owner then t = nextWaiter(lock, rank + 1) end
  return t and limitOf(t.kind)
end

local function held(lock, position, ticket)
  local g = firstGrant(lock) or {owner = '', token = 0, expires = 0}
  return {paused and 3 or 0, g.owner, g.token, remaining(g.expires, g.ttl), position, ticket}
end

-- Removes the grant of a script that has failed; see abortGrant. The owner must have had no
-- grant before this script. Each step can fail as the script has, after the writes that matter.
local function undoGrant(lock, owner)
  if lock.kind or lock.sole and lock.sole.owner == owner then pcall(removeGrant, lock, owner) end
  pcall(save, lock)
end

