-- The stored format of a lock on one node. The record is a hash; the values of h and s
-- are MessagePack sequences.
--   h         last token, expiry or 0; then the holder's token, TTL, grant time,
--             channel, owner and vote number
--   q         1 if there is a queue
--   s<owner>  each ticket: expiry, lifetime, channel, arrival time
--
-- Times are in microseconds on the node's clock, except that retention is in
-- milliseconds. After the clock is set back, an expiry is cut to now plus its TTL.
-- The stored TTL is therefore that of the renewal which set the expiry.
local call, pack, unpack = redis.call, cmsgpack.pack, cmsgpack.unpack
local time = call('TIME')
local now = time[1] * 1000000 + time[2]

local function decimal(n) return string.format('%.0f', n) end

-- A full server refuses only a new grant. It accepts every write that follows one which
-- needs no memory.
local function save(lock, isNewGrant)
  local header = lock.owner
    and pack(lock.last, lock.expires, lock.token, lock.ttl, lock.since, lock.channel, lock.owner, lock.vote)
    or pack(lock.last, 0)
  if type(redis.pcall('HSET', lock.key, 'h', header)) ~= 'table' then return end
  if not isNewGrant then call('HDEL', lock.key, '') end
  call('HSET', lock.key, 'h', header)
end

-- Returns a lock. Its owner is nil unless it is held.
local function open(key)
  local fields = call('HMGET', key, 'h', 'q')
  local last, expires, token, ttl, since, channel, owner, vote = unpack(fields[1] or pack(0, 0))
  local lock = {
    key = key, queued = fields[2], last = last, expires = expires, token = token,
    ttl = ttl, since = since, channel = channel, owner = expires > now and owner or nil, vote = vote,
  }
  if expires > now and expires > now + ttl then
    lock.expires = now + ttl
    save(lock)
  end
  return lock
end

-- Keeps the record for retention after its grant expires.
local function retain(lock, retention)
  call('PEXPIRE', lock.key, decimal(retention + (lock.owner and math.ceil((lock.expires - now) / 1000) or 0)))
end

local function renew(lock, ttl)
  if now + ttl > lock.expires then lock.expires, lock.ttl = now + ttl, ttl end
end

local function setToken(lock, token)
  lock.token, lock.last = token, math.max(lock.last, token)
end

-- If the client knows that it returned this token, a lower one of the same owner only
-- means that this node missed the write-back.
local function holds(lock, owner, token, returned)
  return lock.owner == owner and (lock.token == token or lock.token < token and returned == '1')
end

