-- Votes on a request: grants the key, or refuses and creates or refreshes a ticket.
-- ARGV: owner, TTL, channel, retention, ticket lifetime (0: no ticket), proposed token
-- and ticket number, vote number, quarantine.
-- Returns {status, now, token, holder, remaining time, position, ticket number, 1 if the
-- owner already had that ticket, run ID}. The status is 0 if refused, 1 if granted, and 2
-- if the owner already held the key.
local owner, ttl, channel, retention = ARGV[1], ARGV[2], ARGV[3], ARGV[4]
local lifetime, proposal, vote = tonumber(ARGV[5]), tonumber(ARGV[6]), tonumber(ARGV[7])
-- An old proposal, from a client that was suspended, could repeat a forgotten token.
if math.abs(proposal - now) > 1000000 then proposal = now end

local repeated = lock.owner == owner
if repeated then retain(lock, retention) end -- lets a full server update the marker
local wait = quarantineLeft(ARGV[8])
if wait > 0 then return {0, now, 0, '', wait, 0, 0, 0, runID} end

local ticket = ticketNumber(owner)
local queued = ticket > 0 and 1 or 0
if repeated or (firstWaiter() or owner) == owner and not lock.owner then
  local mark, field = readMark(lock)
  if not repeated then
    removeTicket(owner)
    lock.last = math.max(lock.last, mark)
    setToken(lock, proposal > lock.last and proposal or math.max(lock.last + 1, now))
    lock.owner, lock.since, lock.channel, lock.vote = owner, now, channel, vote
  end
  lock.vote = math.max(lock.vote, vote)
  renew(lock, ttl)
  save(lock, not repeated)
  local ok, err = pcall(retain, lock, retention, mark, field)
  if not ok then
    -- Redis does not roll back, and the client takes a denied command for a vote without effect.
    if not repeated then lock.owner = nil end
    save(lock)
    error(err, 0)
  end
  return {repeated and 2 or 1, now, lock.token, '', 0, 1, ticket, queued, runID}
end

local position = 0
if lifetime > 0 then
  if ticket == 0 then
    local last = lock.queued and call('ZRANGE', queue, -1, -1, 'WITHSCORES')[2] or 0
    ticket = math.max(proposal, last + 1)
  end
  putTicket(owner, ticket, lifetime, channel, retention)
  -- PEXPIRE deletes the queue if the clock has just gone back by more than the retention.
  position = (call('ZRANK', queue, owner) or 0) + 1
end
if not lock.owner then return {0, now, 0, '', 0, position, ticket, queued, runID} end
return {0, now, lock.token, lock.owner, remaining(lock.expires, lock.ttl), position, ticket, queued, runID}
