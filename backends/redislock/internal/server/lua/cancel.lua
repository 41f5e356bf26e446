-- Cancels a request that may still arrive.
-- KEYS: the record, and the sorted set of cancelled request IDs, scored by expiry in seconds.
-- ARGV: request ID, retention in seconds (0 removes the cancellation).
local call, cancelled = redis.call, KEYS[#KEYS]
local seconds = tonumber(time[1])
-- A full server allows every write that follows one which needs no memory.
call('ZREM', cancelled, ARGV[1])
if ARGV[2] == '0' then return 1 end
local expired = #call('ZRANGEBYSCORE', cancelled, '-inf', seconds, 'LIMIT', 0, 100)
if expired > 0 then call('ZREMRANGEBYRANK', cancelled, 0, expired - 1) end
call('ZADD', cancelled, seconds + ARGV[2], ARGV[1])
call('PEXPIRE', cancelled, ARGV[2] * 1000)
return 1
