-- Issues tokens and ticket numbers. The locks of one cluster slot share a high-water mark,
-- so that numbers keep rising when a record is gone and the clock is set back. The mark is
-- a hash; its field h holds the highest number and the mark's expiry, as MessagePack.

-- Returns a number above a record's last one.
local function numberAfter(last, mark)
  local packed, highest, keptUntil = call('HGET', mark, 'h'), 0, 0
  if packed then highest, keptUntil = unpack(packed) end
  local number = math.max(last + 1, highest + 1, now)
  call('HSET', mark, 'h', pack(number, keptUntil))
  if keptUntil < number + day then
    -- The new expiry is recorded only once the server has accepted it.
    keptUntil = number + day * 1.125
    expire(mark, (keptUntil - now) / 1000)
    call('HSET', mark, 'h', pack(number, keptUntil))
  end
  return number
end

