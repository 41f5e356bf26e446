-- Reads or replaces the failover marker, a hash that never expires; see Marker in internal/group.
-- ARGV: the term or an empty string, the number of fields, and their names. With a term,
-- the fields' expected values follow, and then their new values.
-- Without a term it returns the time, INFO's text and the values. With one it returns the
-- time, and 1 if the term and the values were as expected, or else 0.
if not term then return redis.error_reply('NOPERM a safe failover needs the INFO command in scripts; allow +info') end
if not string.find(replication, 'role:master') then return redis.error_reply('READONLY the server is a replica') end
local marker, count = KEYS[1], tonumber(ARGV[2])
local names = {}
for i = 1, count do names[i] = ARGV[2 + i] end

local values = redis.call('HMGET', marker, unpack(names))
for i = 1, count do values[i] = values[i] or '' end
if ARGV[1] == '' then return {now, replication .. stats, values} end

if ARGV[1] ~= term then return {now, 0} end
local fields = {}
for i = 1, count do
  if values[i] ~= ARGV[2 + count + i] then return {now, 0} end
  fields[2 * i - 1], fields[2 * i] = names[i], ARGV[2 + 2 * count + i]
end
redis.call('HDEL', marker, '') -- a full server accepts the writes that follow this one
redis.call('HSET', marker, unpack(fields)) -- even unchanged values, because WAIT covers only writes
return {now, 1}
