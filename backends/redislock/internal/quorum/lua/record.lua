-- The stored format of a lock on one node. The record is a hash; the values of h and s
-- are MessagePack sequences.
--   h         last token, expiry or 0; then the holder's token, TTL, grant time,
--             channel, owner and vote number
--   q         1 if there is a queue
--   s<owner>  each ticket: expiry, lifetime, channel, arrival time
--
-- Times are in microseconds on the node's clock, except that retention is in
-- milliseconds. After the clock is set back, an expiry is cut to now plus its TTL.
-- The stored TTL is therefore that of the renewal which set the expiry. After the clock is
-- set forward, a grant can outlast its expiry; see remaining in server/lua/clock.lua.
--
-- The last two KEYS belong to the node: its marker (see marker.lua) and the hash of its
-- high-water marks. A mark is the largest token of all locks whose names hash to its
-- field. It keeps tokens rising after a record has expired. One mark for all locks would
-- make concurrent votes disagree on their tokens.
local marks = table.remove(KEYS)
local marker = table.remove(KEYS)
local call, pack, unpack = redis.call, cmsgpack.pack, cmsgpack.unpack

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
    ttl = ttl, since = since, channel = channel, owner = remaining(expires, ttl) > 0 and owner or nil, vote = vote,
  }
  if expires > now and expires > now + ttl then
    lock.expires = now + ttl
    save(lock)
  end
  return lock
end

-- Returns the lock's high-water mark and its field.
local function readMark(lock)
  local field = string.sub(redis.sha1hex(lock.key), 1, 3)
  return tonumber(call('HGET', marks, field)) or 0, field
end

-- A caller that has just used readMark passes its results.
local function raiseMark(lock, mark, field)
  if not mark then mark, field = readMark(lock) end
  if lock.last > mark then call('HSET', marks, field, decimal(lock.last)) end
end

-- Keeps the record for retention after its grant has expired and the clock has passed
-- its last token. Older clients do not read the marks, and depend on the latter.
-- A fast clock gains up to a tenth of the TTL, so a held record is kept for at least that.
local function keep(lock, retention)
  local needed = math.max(now, lock.last, lock.owner and lock.expires or 0)
  local margin = math.max(retention + 0, lock.owner and lock.ttl / 10000 or 0)
  call('PEXPIRE', lock.key, decimal(margin + math.ceil((needed - now) / 1000)))
end

-- Keeps the record, and its last token for after that.
local function retain(lock, retention, mark, field)
  keep(lock, retention)
  raiseMark(lock, mark, field)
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

