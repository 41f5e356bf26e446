-- Grants the key, or refuses and creates or refreshes a ticket.
-- ARGV: owner, TTL, channel, retention, kind, ticket lifetime (0: no ticket); optionally
-- "wake" if a notification must not carry the grant, and the kind to resize from.
-- Returns the token or a refusal.
local owner, lifetime = ARGV[1], tonumber(ARGV[6])
local request = {
  owner = owner, expires = now + lifetime, lifetime = lifetime,
  kind = ARGV[5], ttl = ARGV[2], since = now, channel = ARGV[3], wakeOnly = ARGV[7] == 'wake' and 'wake',
}
local lock = open(KEYS[1], ARGV[4], KEYS[4])

-- After a resize, holders and waiters still name their original limit.
local function equivalent(a, b) return a == b or limitOf(a) > 1 and limitOf(b) > 1 end

local function resize(from)
  if limitInForce(lock) ~= limitOf(from) or lock.queued and call('ZSCORE', lock.queue, owner) then return end
  requireMemory()
  if lock.kind then
    lock.kind = request.kind
    call('HSET', lock.key, 'm', lock.kind)
  end
  for _, waiter in ipairs(lock.queued and call('ZRANGE', lock.queue, 0, -1) or {}) do
    local t = findTicket(lock, waiter)
    if t and t.kind == from then
      t.kind = request.kind
      putTicket(lock, t)
    end
  end
end

-- A ticket keeps its position for two lifetimes. Other waiters' lifetimes can be longer.
local function storeTicket()
  local needed = math.max(math.abs(lock.retention), 2 * lifetime / 1000)
  if call('PTTL', lock.queue) < needed then expire(lock.queue, needed) end
  lock.retention = lock.retention < 0 and -needed or needed
  if math.abs(lock.keptUntil) < now + 2 * lifetime then lock.changed = true end
  putTicket(lock, request)
end

local function enqueue()
  requireMemory()
  if not lock.queued then clearOrphan(lock.queue) end
  lock.queued, request.number = true, nextNumber(lock)
  call('ZADD', lock.queue, decimal(request.number), owner)
  storeTicket()
end

-- Expired tickets are discounted only near the head, where waiters poll more often.
local function position()
  local rank = call('ZRANK', lock.queue, owner) or 0
  if rank == 0 or rank > 3 then return rank + 1 end
  local live = 0
  for _, waiter in ipairs(call('ZRANGE', lock.queue, 0, rank - 1)) do
    local t = findTicket(lock, waiter)
    if t and t.expires > now then live = live + 1 end
  end
  return live + 1
end

local existing = findGrant(lock, owner)
if existing then
  if not equivalent(request.kind, existing.kind) then return save(lock, {2}) end
  -- The old primary may have removed this grant and made another.
  if paused then return save(lock, {3, '', 0, 0, 0, 0}) end
  renew(lock, existing, request.ttl)
  serve(lock)
  return save(lock, existing.token)
end
if ARGV[8] then resize(ARGV[8]) end

local ticket = findTicket(lock, owner)
if ticket and (ticket.expires + ticket.lifetime <= now or not call('ZSCORE', lock.queue, owner)) then
  removeTicket(lock, owner)
  ticket = nil
end
local limit = limitInForce(lock, owner)
if ticket and limit ~= limitOf(request.kind) and equivalent(request.kind, ticket.kind) then request.kind = ticket.kind end
if limit and limit ~= limitOf(request.kind) then return save(lock, {1, limit}) end
if ticket then
  request.number, request.since = ticket.number, ticket.since
  if lifetime > 0 then storeTicket() end
end

local function grantOrRefuse()
  local available, granted = serve(lock, owner)
  if not ticket and available and compatible(lock, request.kind) then
    requireMemory()
    granted = grant(lock, request, now + request.ttl)
  end
  if granted then return save(lock, granted.token) end
  if not ticket and lifetime > 0 then enqueue() end
  save(lock)
  return held(lock, request.number and position() or 0, request.number or 0)
end

local ok, result = pcall(grantOrRefuse)
if ok then return result end
if request.number and not ticket then pcall(removeTicket, lock, owner) end
undoGrant(lock, owner)
error(result, 0)
