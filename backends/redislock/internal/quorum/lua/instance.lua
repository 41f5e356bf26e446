-- Identifies the server process, and reads the node's marker KEYS[1]; see marker.lua.
local info = redis.pcall('INFO', 'server')
local run = type(info) == 'string' and string.match(info, 'run_id:(%w+)')
local address = tostring(redis):gsub('%s', '')
local marker = redis.call('GET', KEYS[1])
local provisionalSince = marker and tonumber(string.match(marker, '^(%d+) %w* empty/') or '')
local empty = not marker or provisionalSince

