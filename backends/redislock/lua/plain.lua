-- Helpers of the plain scripts. These serve a batch of calls for exclusive locks without
-- waiters, and store the same bytes as the general scripts. They do once for the batch
-- whatever they can, because each command and each string costs the server time.
--
-- The last of KEYS is a spare key, which never exists. ARGV[1] is one MessagePack sequence.
-- It begins with the retention and the number of the kept records, and 1 if the script may use
-- EXISTS and DEL. The locks whose records are kept come first; the others have the retention -1.
--
-- The reply has an entry for each call: what the general script would return, an error as a
-- plain string, or 0 if the call is declined. A declined call has written nothing, and the
-- client sends it to the general script. An error UNMERGE declines all calls. So does
-- NOMULTIKEY, which says that EXISTS or DEL is denied, as it is to users made for older releases.
local KEYS, args, spare = KEYS, {unpack(ARGV[1])}, KEYS[#KEYS]
local standard, kept, multiKey = args[1], args[2], args[3] == 1
local declined = 0

local function refuses(...) return type(redis.pcall(...)) == 'table' end

-- Returns the reply of serve(i) for each of n calls. Only a record's first call is served,
-- so that serve can rely on what the script has read before it, and can postpone writes.
local function serveAll(n, serve)
  local replies, seen = {}, {}
  for i = 1, n do
    local ok, reply = true, declined
    if not seen[KEYS[i]] then ok, reply = pcall(serve, i) end
    seen[KEYS[i]] = true
    replies[i] = not ok and type(reply) == 'table' and reply.err or reply
  end
  return replies
end

