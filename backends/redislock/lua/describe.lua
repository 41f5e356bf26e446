-- Helpers of the scripts that report grants.
local function liveGrants(lock)
  local grants = {lock.sole}
  for _, owner in ipairs(lock.kind and call('ZRANGE', lock.holders, 0, -1) or {}) do
    local g = findGrant(lock, owner)
    if g and remaining(g.expires, g.ttl) > 0 then grants[#grants + 1] = g end
  end
  return grants
end

local function describe(g)
  return {g.owner, g.token, g.kind, g.ttl, now - g.since, math.min(remaining(g.expires, g.ttl), g.ttl + 0)}
end

