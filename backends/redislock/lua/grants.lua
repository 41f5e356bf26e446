-- Loads and saves a lock, and manages its grants. A grant is a table with owner, token,
-- kind, ttl, since, channel and expires.
--
-- The sorted sets can vanish within a script, if the clock is set back just before PEXPIRE.

local function decimal(n) return string.format('%.0f', n) end

local function limitOf(kind) return tonumber(string.sub(kind, 2)) end

-- Returns the owner's grant, or nil.
local function findGrant(lock, owner)
  if lock.sole then return lock.sole.owner == owner and lock.sole or nil end
  local packed = lock.kind and call('HGET', lock.key, 'o' .. owner)
  local expires = packed and call('ZSCORE', lock.holders, owner)
  if not expires then return nil end
  local token, ttl, since, channel = unpack(packed)
  return {owner = owner, token = token, kind = lock.kind, ttl = ttl, since = since, channel = channel, expires = expires + 0}
end

-- Returns the grant that expires first, or nil.
local function firstGrant(lock)
  local owner = lock.kind and call('ZRANGE', lock.holders, 0, 0)[1]
  return lock.sole or owner and findGrant(lock, owner)
end

-- Empties a sorted set that outlived its record. One without an expiry is not ours.
local function clearOrphan(key)
  if call('ZCARD', key) == 0 then return end
  if redis.pcall('PTTL', key) == -1 then error('WRONGTYPE not a part of a lock', 0) end
  call('ZREMRANGEBYRANK', key, 0, -1)
end

local function putGrant(lock, g)
  lock.changed = true
  if g.kind == 'x1' then
    lock.sole = g
    return
  end
  if not lock.kind then clearOrphan(lock.holders) end
  lock.kind = lock.kind or g.kind
  call('ZADD', lock.holders, decimal(g.expires), g.owner)
  call('HSET', lock.key, 'm', lock.kind, 'o' .. g.owner, pack(g.token, g.ttl, g.since, g.channel))
end

local function clearKindIfEmpty(lock)
  if call('ZCARD', lock.holders) > 0 then return end
  call('HDEL', lock.key, 'm')
  lock.kind, lock.changed = nil, true
end

local function removeGrant(lock, owner)
  if lock.sole then
    lock.sole, lock.changed = nil, true
    return
  end
  call('ZREM', lock.holders, owner)
  call('HDEL', lock.key, 'o' .. owner)
  clearKindIfEmpty(lock)
end

-- Makes a grant last at least ttl from now, and at most its own TTL.
local function renew(lock, g, ttl)
  g.expires = math.min(g.expires, now + g.ttl)
  if now + ttl > g.expires then g.expires, g.ttl = now + ttl, ttl end
  putGrant(lock, g)
end

-- Removes expired permits and shared locks. It visits all holders only if the first
-- shows that the clock was set back or that the record is damaged.
local function expireHolders(lock)
  for _, owner in ipairs(call('ZRANGEBYSCORE', lock.holders, '-inf', decimal(now))) do
    local g = findGrant(lock, owner)
    if not g or remaining(g.expires, g.ttl) == 0 then removeGrant(lock, owner) end
  end
  local first = firstGrant(lock)
  if first and first.expires <= now + first.ttl then return end
  for _, owner in ipairs(call('ZRANGE', lock.holders, 0, -1)) do
    local g = findGrant(lock, owner)
    if not g then
      removeGrant(lock, owner)
    elseif g.expires > now then
      renew(lock, g, 0)
    end
  end
  clearKindIfEmpty(lock)
end

-- Reads a lock without writing. Its sole field is the grant of kind x1, if any; its
-- kind field is set if it has other holders.
local function read(key)
  local last, expires, keptUntil, parts, token, ttl, since, channel, owner = readHeader(key)
  local lock = {key = key, queue = key .. ':q', holders = key .. ':h', last = last, keptUntil = keptUntil, queued = parts == 1}
  if parts and parts ~= 1 then
    local fields = call('HMGET', key, 'q', 'm')
    lock.queued, lock.kind = fields[1], fields[2]
  end
  if remaining(expires, ttl) > 0 then
    lock.sole = {owner = owner, token = token, kind = 'x1', ttl = ttl, since = since, channel = channel, expires = expires}
  end
  return lock
end

-- Reads a lock for an update, which must end with save. Only grants and tickets need the mark.
local function open(key, retention, mark)
  local lock = read(key)
  lock.retention, lock.mark = retention + 0, mark
  -- This write changes nothing. A replica refuses it, so no result comes from stale
  -- data. A full server accepts it, and then all later writes of the script.
  call('HDEL', key, '')
  if lock.sole and lock.sole.expires > now + lock.sole.ttl then renew(lock, lock.sole, 0) end
  if lock.kind then expireHolders(lock) end
  return lock
end

-- Returns the expiry and the TTL of the grant that expires last.
local function lastExpiry(lock)
  if lock.sole then return lock.sole.expires, lock.sole.ttl end
  local last = lock.kind and call('ZRANGE', lock.holders, -1, -1, 'WITHSCORES') or {}
  local packed = last[1] and call('HGET', lock.key, 'o' .. last[1])
  return last[2] or now, packed and select(2, unpack(packed)) or 0
end

-- Writes the header if it has changed, and returns result.
local function save(lock, result)
  if not lock.changed then return result end
  lock.changed = false
  local g, parts = lock.sole, lock.queued and 1 or false
  local ends, ttl = lastExpiry(lock)
  local lease = leaseMillis(ends - now, ttl)
  if lock.kind then
    parts = lock.queued and 2 or true
    local margin = lock.retention < 0 and math.max(-lock.retention, stepMargin) or lock.retention
    expire(lock.holders, margin + lease)
  end
  if g then
    lock.keptUntil = writeHeader(lock.key, lock.retention, lease, lock.last, g.expires, lock.keptUntil, parts, g.token, g.ttl, g.since, g.channel, g.owner)
  else
    lock.keptUntil = writeHeader(lock.key, lock.retention, lease, lock.last, 0, lock.keptUntil, parts)
  end
  return result
end

-- The status of a missing grant: 2 if another owner holds the key, or else 0.
local function lostStatus(lock) return (lock.sole or lock.kind) and 2 or 0 end

