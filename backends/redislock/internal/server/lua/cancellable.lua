-- Precedes every script that can create a grant or a ticket. It removes the request
-- ID (first of ARGV) and the set of cancelled requests (last of KEYS), so the rest of
-- the script sees neither.
if redis.call('ZSCORE', table.remove(KEYS), table.remove(ARGV, 1)) then
  error('CANCELLED the client has cancelled this request', 0)
end

