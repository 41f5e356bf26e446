-- Precedes every script. It reads the server's clock, and removes the client's bound on it
-- (last of ARGV), so the rest of the script does not see it. Package serverclock explains
-- the bound and its encoding. Times are in microseconds.
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
local boundText, bound = table.remove(ARGV), nil

-- Returns the time by the client's bound, for a lease with this TTL.
local function boundTime(ttl)
  if not bound then
    bound = {}
    for value in string.gmatch(boundText, '%d+') do bound[#bound + 1] = value + 0 end
  end
  local levels = (#bound - 1) / 2
  for i = levels, 1, -1 do
    if ttl + 0 > bound[2 + i] then return bound[2 + levels + i] or bound[2] end
  end
  return bound[1] or now
end

-- Returns the microseconds that a lease has left, or 0 if it has ended. A lease that is over
-- only by the server's clock has not ended, because that clock may have gained time.
local function remaining(expires, ttl)
  if expires > now then return expires - now end
  if expires == 0 then return 0 end
  return math.max(math.min(expires - math.min(now, boundTime(ttl)), ttl + 0), 0)
end

