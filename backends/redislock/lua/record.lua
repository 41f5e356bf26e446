-- The stored format of a lock. Every script starts with this file.
--
-- The record is a hash. The values of h, o and s are MessagePack sequences.
--   h         last number issued (token or ticket), expiry of the sole holder or 0,
--             expiry of the record, parts; then the sole holder's token, TTL, grant
--             time, channel and owner
--   m         the kind of the holders, if they have permits or shared locks
--   o<owner>  each such holder: token, TTL, grant time, channel
--   q         1 if there is a queue
--   s<owner>  each ticket: number, expiry, lifetime, kind, TTL, arrival time, channel,
--             and "wake" if its notification must not carry the grant
--
-- A kind is x (exclusive) or s (shared), followed by the limit. Parts says which other
-- fields exist: false for none, 1 for q, 2 for m and q, true for m and possibly q.
--
-- RECORD:q sorts the waiters by ticket, and RECORD:h the o holders by expiry. Callers
-- declare both in KEYS, but scripts derive the names from the record's, so that all
-- versions agree on them if a client hook renames keys. The mark follows them in KEYS.
--
-- A negative retention argument makes a record transient, which is stored as a negative
-- expiry of the record. It is kept for the absolute value, or with -1 deleted when it is
-- free. Older releases take such a record's expiry as outdated, and set their own.
--
-- Times are in microseconds on the server's clock, except that retention is in
-- milliseconds. After the clock is set back, an expiry is cut to now plus its TTL.
-- The stored TTL is therefore that of the renewal which set the expiry. After the clock is
-- set forward, a grant can outlast its expiry; see remaining in server/lua/clock.lua.
local call, pack, unpack = redis.call, cmsgpack.pack, cmsgpack.unpack
local day = 24 * 3600 * 1000000
local stepMargin = 30000 -- milliseconds, as much as any other retention
local paused = false -- see pause.lua

-- Returns the milliseconds for which a grant needs its record. Redis deletes that by its wall
-- clock, and a fast one gains up to a tenth of the TTL. The retention covers stepMargin of that.
local function leaseMillis(left, ttl)
  return math.ceil(math.max(left, 0) / 1000 + math.max(ttl / 10000 - stepMargin, 0))
end

-- Returns the values of field h.
local function readHeader(key)
  local header = call('HGET', key, 'h')
  if not header then
    local left = call('PTTL', key)
    if left == -1 then error('WRONGTYPE not the record of a lock', 0) end -- records expire
    return 0, 0, 0, left ~= -2
  end
  local last, expires, keptUntil, parts, token, ttl, since, channel, owner = unpack(header)
  if type(keptUntil) ~= 'number' or expires ~= 0 and type(owner) ~= 'string' then
    error('WRONGTYPE not the record of a lock', 0)
  end
  return last, expires, keptUntil, parts, token, ttl, since, channel, owner
end

-- Sets a key's TTL in milliseconds. If the clock was set back since the script began, the
-- key could otherwise count as expired for the rest of the script.
local function expire(key, ttl)
  local later = call('TIME')
  local setBack = math.max(now - later[1] * 1000000 - later[2], 0)
  ttl = math.ceil(ttl + setBack / 1000)
  call('PEXPIRE', key, string.format(ttl < 2 ^ 31 and '%d' or '%.0f', ttl)) -- %d is faster, but can have 32 bits
end

-- Writes field h, and keeps the record for the milliseconds of its longest lease plus the
-- retention. It adds an eighth, so that most calls need no PEXPIRE. Returns the record's
-- expiry as stored.
local function writeHeader(key, retention, lease, last, expires, keptUntil, parts, ...)
  local transient, ttl = retention < 0, math.abs(retention) + lease
  -- A transient call leaves a record to whoever asked to keep it.
  local protected = transient and keptUntil > now + ttl * 1000
  if retention == -1 and expires == 0 and not parts and not protected then
    call('HDEL', key, 'h')
    return 0
  end
  -- Older releases do not read the mark, so they need the record until the clock catches up.
  if retention < -1 and last > now then ttl = ttl + math.min(last - now, day) / 1000 end
  -- Redis deletes the record by its wall clock, so a held one needs a margin for a forward step.
  if transient and (expires ~= 0 or parts) then ttl = math.max(ttl, lease + stepMargin) end

  local left, queued = (math.abs(keptUntil) - now) / 1000, parts == 1 or parts == 2
  local excessive = left > ttl + math.max(ttl, 45000) and not queued -- a ticket may need longer
  local outdated = not protected and (left < ttl or excessive or transient ~= (keptUntil < 0))
  if not outdated then
    call('HSET', key, 'h', pack(last, expires, keptUntil, parts, ...))
    return keptUntil
  end
  ttl = math.ceil(math.max(ttl * 1.125, queued and left or 0))
  local newKeptUntil = (now + ttl * 1000) * (transient and -1 or 1)
  call('HSET', key, 'h', pack(last, expires, newKeptUntil, parts, ...))
  local ok, err = pcall(expire, key, ttl)
  if ok then return newKeptUntil end
  -- Redis does not roll back. Later calls would trust an expiry that the record does not have.
  call('HSET', key, 'h', pack(last, expires, keptUntil, parts, ...))
  error(err, 0)
end

