-- Describes a lock on this node. ARGV: quarantine.
-- Returns the quarantine that is left, and then the lists that Reply.KeyInfo reads.
local lock, holders, waiters = open(KEYS[1]), {}, {}
if lock.owner then holders[1] = {lock.owner, lock.token, 'x1', lock.ttl, now - lock.since, remaining(lock.expires, lock.ttl)} end
for _, owner in ipairs(lock.queued and call('ZRANGE', KEYS[2], 0, -1) or {}) do
  local expires, _, _, since = unpack(call('HGET', lock.key, 's' .. owner) or pack(0))
  if expires > now then waiters[#waiters + 1] = {owner, 'x1', now - since} end
end
return {contact(ARGV[1]), holders, waiters}
