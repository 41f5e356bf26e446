-- Continues a SCAN and leaves out free records, which are too many to inspect one by one.
-- ARGV: cursor, pattern. Returns the next cursor and the names.
--
-- It cannot declare the keys that it reads. A record that it may not read, or does not
-- understand, counts as in use.
local function isFree(name)
  local fields = redis.call('HMGET', name, 'h', 'q', 'm')
  local _, expires = cmsgpack.unpack(fields[1])
  local anyTTL = math.huge -- the two backends store it in different places
  return remaining(expires, anyTTL) == 0 and not fields[2] and not fields[3]
end

-- The limits keep one run to a few milliseconds.
local cursor, names, scans, matches = ARGV[1], {}, 0, 0
repeat
  local page = redis.call('SCAN', cursor, 'MATCH', ARGV[2], 'COUNT', 1000)
  cursor, scans, matches = page[1], scans + 1, matches + #page[2]
  for _, name in ipairs(page[2]) do
    local ok, free = pcall(isFree, name)
    if not (ok and free) then names[#names + 1] = name end
  end
until cursor == '0' or scans == 10 or matches >= 1000
return {cursor, names}
