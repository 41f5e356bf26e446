-- Grants exclusive locks that are free, and refuses those that are held if no ticket is wanted.
-- KEYS: all records, then their sets of cancelled requests, then their marks.
-- ARGV[1] continues with the channel, and 1 if the calls want tickets; then the owner and the
-- TTL of each.
local channel, enqueue, n = args[4], args[5] == 1, (#KEYS - 1) / 3

-- A full server and a replica refuse this write. On a full server, one call's first write
-- would admit the writes of all later calls.
if paused or refuses('ZADD', spare, 'XX', 0, '') then return {err = 'UNMERGE the server grants nothing'} end

-- These are upper bounds on the keys that exist. While one is above 0, each key is looked for.
local cancelledSets, unkeptRecords = n, n - kept
if multiKey then
  cancelledSets = redis.pcall('EXISTS', _G.unpack(KEYS, n + 1, 2 * n))
  if type(cancelledSets) == 'table' then return {err = 'NOMULTIKEY EXISTS is denied'} end
  if kept < n then unkeptRecords = call('EXISTS', _G.unpack(KEYS, kept + 1, n)) end
end
local packedNow, sub = pack(now), string.sub

-- This is numberAfter, with less work in the usual case that the token is the time.
local function tokenAfter(last, mark)
  local packed = last < now and call('HGET', mark, 'h')
  if packed and #packed == 2 * #packedNow then
    local highest, keptUntil = unpack(packed)
    if highest < now and keptUntil >= now + day then
      call('HSET', mark, 'h', packedNow .. sub(packed, #packedNow + 1))
      return now
    end
  end
  return numberAfter(last, mark)
end

-- This is writeHeader for a new record that is not kept and whose token is the time. Such
-- records differ only in the owner, if their TTLs and the lengths of their owners are equal.
local lastTTL, lastLength, beforeOwner, lifetime
local function create(record, owner, ttl)
  if ttl ~= lastTTL or #owner ~= lastLength then
    local keep = math.ceil((leaseMillis(ttl, ttl) + stepMargin) * 1.125)
    local header = pack(now, now + ttl, -(now + keep * 1000), false, now, ttl, now, channel, owner)
    lastTTL, lastLength, beforeOwner = ttl, #owner, sub(header, 1, #header - #owner)
    lifetime = string.format('%.0f', keep)
  end
  call('HSET', record, 'h', beforeOwner .. owner)
  -- The script does not use the record again, so it need not look at the clock as expire does.
  call('PEXPIRE', record, lifetime)
end

return serveAll(n, function(i)
  local record, owner, ttl = KEYS[i], args[4 + 2 * i], args[5 + 2 * i]
  -- Only the general script has the request's ID, and can tell whether it is in the set.
  if cancelledSets > 0 and call('PTTL', KEYS[n + i]) ~= -2 then return declined end
  local absent = i > kept and (unkeptRecords == 0 or call('PTTL', record) == -2)
  local last, expires, keptUntil, parts, heldToken, heldTTL, _, _, holder = 0, 0, 0, false
  if not absent then
    if i > kept then unkeptRecords = unkeptRecords - 1 end
    last, expires, keptUntil, parts, heldToken, heldTTL, _, _, holder = readHeader(record)
  end
  if parts then return declined end
  if expires ~= 0 then
    -- An expiry outside these limits may be the result of a step of the clock.
    if enqueue or holder == owner or expires <= now or expires > now + heldTTL then return declined end
    return {0, holder, heldToken, expires - now, 0, 0}
  end
  local token = tokenAfter(last, KEYS[2 * n + i])
  if absent and token == now then
    create(record, owner, ttl)
  else
    writeHeader(record, i <= kept and standard or -1, leaseMillis(ttl, ttl), token, now + ttl, keptUntil, false, token, ttl, now, channel, owner)
  end
  return token
end)
