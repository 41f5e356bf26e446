-- The fast path of release.lua: an exclusive lock without waiters.
do
  local last, expires, keptUntil, parts, token, _, _, _, owner = readHeader(KEYS[1])
  if owner == ARGV[1] and token == tonumber(ARGV[2]) and expires > now and not parts then
    if ARGV[3] == '-1' and keptUntil < 0 then -- writeHeader would delete it
      call('HDEL', KEYS[1], 'h')
    else
      call('HDEL', KEYS[1], '') -- see open
      writeHeader(KEYS[1], ARGV[3] + 0, 0, last, 0, keptUntil, false)
    end
    return 1
  end
end

