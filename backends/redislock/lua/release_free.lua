-- The fast path of release.lua: an exclusive lock without waiters. A full server refuses
-- the write, and the general path takes over.
do
  local last, expires, keptUntil, parts, token, _, _, _, owner = readHeader(KEYS[1])
  if owner == ARGV[1] and token == tonumber(ARGV[2]) and expires > now and not parts then
    if redis.pcall('HSET', KEYS[1], 'h', pack(last, 0, keptUntil, false)) == 0 then return 1 end
  end
end

