-- Starts the quarantine of an empty node, with a marker that bootstrap.lua may replace. Its
-- fingerprint matches no server, so marker.lua makes it final, and keeps its time.
-- ARGV: quarantine.
-- Returns 1 if the node has a final marker or else 0, and the rest of a provisional quarantine.
if not empty then return {1, 0} end
local since = math.min(provisionalSince or now, now)
if since ~= provisionalSince then
  redis.call('SET', KEYS[1], string.format('%.0f %s empty/%s', since, run or '', address))
end
return {0, math.max(since + ARGV[1] - now, 0)}
