-- Precedes every script. It reads the server's clock, and removes the client's bound on it
-- (last of ARGV), so the rest of the script does not see it. Package serverclock explains
-- the bound. Times are in microseconds.
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
local latest, before, steady = string.match(table.remove(ARGV), '(%d*),?(%d*),?(%d*)')
latest, before, steady = tonumber(latest) or now, tonumber(before), tonumber(steady)

-- Returns the time for a lease with this TTL, allowing for the steps that the client knows.
local function nowDespiteSteps(ttl)
  if steady and ttl + 0 > steady then return math.min(now, before) end
  return now
end

-- Returns the microseconds that a lease has left, or 0 if it has ended. A lease that is over
-- only by the server's clock has not ended, because that clock may have been set forward.
local function remaining(expires, ttl)
  if expires > now then return expires - now end
  if expires == 0 then return 0 end
  return math.max(math.min(expires - math.min(latest, nowDespiteSteps(ttl)), ttl + 0), 0)
end

