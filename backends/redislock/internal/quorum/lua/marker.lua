-- Detects that a node has lost data. The marker holds the time since which the
-- node has had its data (0: always), the server's run ID, and a fingerprint.

-- The server's run ID, or '' if INFO is denied. quarantineLeft sets it.
local runID = ''

local function info(section, pattern)
  local text = redis.pcall('INFO', section)
  return type(text) == 'string' and string.match(text, pattern) or nil
end

-- Returns how much longer the node must not vote, or 0. After data loss it must not even
-- vote for an owner whose grant it has, because it may have forgotten the rollback.
local function quarantineLeft(quarantine)
  -- INFO takes longer than the rest of a vote. The server has not restarted while its
  -- last save time, which starts as its boot time, and a memory address stay the same.
  local saved = tonumber(redis.pcall('LASTSAVE'))
  local address = tostring(redis):gsub('%s', '')
  local fingerprint = (saved or '') .. '/' .. address
  local text = call('GET', marker) or ''
  local since, run, stored = string.match(text, '^(%d+) (%w*) ?(%S*)$')
  since = tonumber(since)

  runID = run or ''
  local intact = since and since <= now
  if not (intact and saved and stored == fingerprint and now > (saved + 2) * 1000000) then
    local current = info('server', 'run_id:(%w+)')
    runID = current or ''
    if not current then
      -- Without INFO, a new address is the only sign of a restart.
      intact = intact and string.match(stored, '/(.*)') == address
    elseif current ~= run then
      -- A snapshot or a promoted replica lacks recent grants; an append-only file has them.
      intact = intact and info('persistence', 'aof_enabled:(1)') and info('replication', 'second_repl_offset:(%-1)')
    end
    if not intact then since = now end
    local updated = decimal(since) .. ' ' .. (current or run or '') .. ' ' .. fingerprint
    if updated ~= text then call('SET', marker, updated) end
  end
  return since == 0 and 0 or remaining(since + quarantine, quarantine)
end

-- Starts the quarantine outside a vote, so that it is over as early as possible. A
-- marker that cannot be written must not fail a renewal or a release, except on a
-- replica, whose data may be out of date.
local function contact(quarantine)
  local ok, result = pcall(quarantineLeft, quarantine)
  if ok then return result end
  if string.find(type(result) == 'table' and result.err or result, 'READONLY', 1, true) then error(result, 0) end
  return 0
end

