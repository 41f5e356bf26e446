-- Follows every script, which precedes this file as the function main.
-- Returns the server's time and the script's reply, or the script's error.
local reply = main()
if type(reply) == 'table' and reply.err then return reply end
return {now, reply or false}
