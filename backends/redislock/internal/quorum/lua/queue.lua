-- Opens the lock KEYS[1] and manages its queue KEYS[2], which sorts owners by ticket
-- number. An expired ticket is skipped, but keeps its position for one more lifetime.
local lock, queue = open(KEYS[1]), KEYS[2]

local function removeTicket(owner)
  if not lock.queued or call('ZREM', queue, owner) + call('HDEL', lock.key, 's' .. owner) == 0 then return end
  if call('ZCARD', queue) == 0 then
    call('HDEL', lock.key, 'q')
    lock.queued = false
  end
end

-- Returns the number of the owner's ticket, or 0. It removes one that has lost its position.
local function ticketNumber(owner)
  local number = lock.queued and tonumber(call('ZSCORE', queue, owner))
  if not number then return 0 end
  local expires, lifetime = unpack(call('HGET', lock.key, 's' .. owner) or pack(0, 0))
  if expires + lifetime > now then return number end
  removeTicket(owner)
  return 0
end

-- Returns the first live waiter and its channel, and removes dead tickets before it.
-- While the key is held nobody can be served, so it does not search past expired ones.
local function firstWaiter()
  local rank = 0
  while lock.queued do
    local owner = call('ZRANGE', queue, rank, rank)[1]
    if not owner then return nil end
    local expires, lifetime, channel, since = unpack(call('HGET', lock.key, 's' .. owner) or pack(0, 0))
    if expires > now + lifetime then
      call('HSET', lock.key, 's' .. owner, pack(now + lifetime, lifetime, channel, since))
    end
    if expires > now then return owner, channel end
    if expires + lifetime <= now then
      removeTicket(owner)
    elseif lock.owner then
      return nil
    else
      rank = rank + 1
    end
  end
end

local function putTicket(owner, number, lifetime, channel, retention)
  local previous = lock.queued and call('HGET', lock.key, 's' .. owner)
  local since = previous and select(4, unpack(previous)) or now
  if not lock.queued then call('ZREMRANGEBYRANK', queue, 0, -1) end -- it outlived its record
  lock.queued = true
  call('ZADD', queue, decimal(number), owner)
  call('PEXPIRE', queue, retention)
  call('HSET', lock.key, 'q', 1, 's' .. owner, pack(now + lifetime, lifetime, channel, since))
  retain(lock, retention)
end

-- Delivery is not guaranteed, so a denied PUBLISH is ignored.
local function notify(channel, event, token, owner)
  if channel == '' then return end
  redis.pcall('PUBLISH', channel, event .. ' 0 ' .. token .. ' 0 x1 ' .. #owner .. ' ' .. owner .. lock.key)
end

-- Wakes the first waiter of a free key, unless it is the caller.
local function wakeNext(caller)
  if lock.owner then return end
  local owner, channel = firstWaiter()
  if owner and owner ~= caller then notify(channel, 'w', '0', owner) end
end

