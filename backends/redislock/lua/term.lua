-- Identifies the primary's term, for Options.SafeFailover; see Term in internal/group.
-- The term is nil if INFO is not allowed.
local function info(section)
  local text = redis.pcall('INFO', section)
  return type(text) == 'string' and text or ''
end

local replication, stats = info('replication'), info('stats')
local replid = string.match(replication, 'master_replid:(%x+)')
local fullSyncs, partialSyncs = string.match(stats, 'sync_full:(%d+)'), string.match(stats, 'sync_partial_ok:(%d+)') or 0
local syncing = 0
for state, offset in string.gmatch(replication, ',state=([%w_]+),offset=(%d+)') do
  if state ~= 'online' or offset == '0' then syncing = syncing + 1 end
end
local term = replid and fullSyncs and replid .. ' ' .. fullSyncs .. ' ' .. partialSyncs .. ' ' .. syncing

