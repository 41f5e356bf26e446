-- Describes a lock without writing.
-- Returns the holders, and the live waiters in order as {owner, kind, time waited}.
local lock, holders, waiters = read(KEYS[1]), {}, {}
for i, g in ipairs(liveGrants(lock)) do holders[i] = describe(g) end
for _, owner in ipairs(lock.queued and call('ZRANGE', lock.queue, 0, -1) or {}) do
  local t = findTicket(lock, owner)
  if t and t.expires > now then waiters[#waiters + 1] = {owner, t.kind, now - t.since} end
end
return {holders, waiters}
