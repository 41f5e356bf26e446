-- Lets an empty node vote at once, because the whole quorum is new.
-- KEYS[1]: the node's marker, see marker.lua. ARGV[1]: the server instance that
-- was seen empty. Nothing is written if the server has restarted since.
-- Returns the instance: the run ID, or without INFO the address of the Lua library.
if empty and ARGV[1] == (run or address) then
  redis.call('SET', KEYS[1], '0 ' .. (run or '') .. ' /' .. address)
end
return run or address
