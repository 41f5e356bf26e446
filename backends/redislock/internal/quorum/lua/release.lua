-- Removes a grant and wakes the first waiter.
-- ARGV: owner, token (0 withdraws the owner's grant or ticket), 1 if the client returned
-- that token, 1 if the release is forced, the last vote for that token or 0, retention.
-- Returns 1, or if the grant is missing 0, or 2 if another owner holds the key.
local owner, token = ARGV[1], tonumber(ARGV[2])
-- A node that missed the write-back can have the vote's grant under any token.
local found = lock.owner == owner and (token == 0 or lock.vote <= tonumber(ARGV[5])) or holds(lock, owner, token, ARGV[3])
-- A missing grant is the sign of data loss. If a restart has kept it, the next vote notices.
if not found then contact(0) end
-- A node that missed the vote still has the ticket. On other nodes, it is a later one.
if found or token == 0 or lock.last < token then removeTicket(owner) end
if found then
  if ARGV[4] == '1' then notify(lock.channel, 'l', ARGV[2], owner) end
  lock.owner = nil
  save(lock)
  if not lock.queued then keep(lock, ARGV[6]) end
  -- The client that returned the token has raised the mark. Any other may be too old for marks.
  if ARGV[3] ~= '1' then raiseMark(lock) end
end
wakeNext() -- even without the grant: this may be the only node that the waiter hears
if found or token == 0 then return 1 end
return lock.owner and lock.owner ~= owner and 2 or 0
