-- The fast path of acquire.lua: an exclusive lock without holders or waiters.
if ARGV[5] == 'x1' and not paused then
  local last, expires, keptUntil, parts = 0, 0, 0, false
  -- A record that is not kept is most likely absent, which one command shows.
  if ARGV[4] ~= '-1' or call('PTTL', KEYS[1]) ~= -2 then last, expires, keptUntil, parts = readHeader(KEYS[1]) end
  if expires == 0 and not parts then
    local token, ttl = numberAfter(last, KEYS[4]), ARGV[2] + 0
    writeHeader(KEYS[1], ARGV[4] + 0, leaseMillis(ttl, ttl), token, now + ttl, keptUntil, false, token, ARGV[2], now, ARGV[3], ARGV[1])
    return token
  end
end

