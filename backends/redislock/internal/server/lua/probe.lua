-- Tries every command that the scripts use, on keys of its own, and leaves
-- nothing behind. ARGV: channel.
-- Returns the error of each command that the server refused.
local record, queue, holders, cancelled = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local refused = {}
local function try(...)
  local reply = redis.pcall(...)
  if type(reply) == 'table' and reply.err then
    refused[#refused + 1] = (...) .. ': ' .. reply.err
  end
end
try('TIME')
try('HMGET', record, 'h')
try('HGET', record, 'h')
try('PEXPIRE', record, 1000)
try('PTTL', record)
try('HSET', record, 'h', '')
try('HDEL', record, 'h')
for _, key in ipairs({queue, holders, cancelled}) do
  try('ZREMRANGEBYRANK', key, 0, -1)
  try('ZADD', key, 1, 'a')
  try('ZRANGE', key, 0, 0)
  try('ZRANGEBYSCORE', key, '-inf', 0)
  try('ZSCORE', key, 'a')
  try('ZRANK', key, 'a')
  try('ZCARD', key)
  try('ZREM', key, 'a')
end
if KEYS[5] then -- only a quorum uses these
  try('GET', KEYS[5])
  try('SET', KEYS[5], '', 'PX', 1)
end
try('PUBLISH', ARGV[1], '')
return refused
