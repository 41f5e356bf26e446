-- Helpers of the scripts that report grants.
local function liveGrants(lock)
  local grants = {lock.sole}
  for _, owner in ipairs(lock.kind and call('ZRANGE', lock.holders, 0, -1) or {}) do
    local g = findGrant(lock, owner)
    if g and g.expires > now then grants[#grants + 1] = g end
  end
  return grants
end

local function describe(g)
  return {g.owner, g.token, g.kind, g.ttl, now - g.since, math.min(g.expires - now, g.ttl)}
end

