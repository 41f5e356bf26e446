-- Renews grants. KEYS: their records.
-- ARGV: retention, 1 to restore missing grants, then for each: owner, token, TTL, and 1
-- if the client returned that token.
-- Returns for each 1, or if it is missing 0, or 2 if another owner holds the key, and
-- then the run ID.
local function extend(key, owner, token, ttl, returned)
  local readable, lock = pcall(open, key)
  if not readable then return 2 end -- an unknown record must not fail the whole batch
  if not lock.owner then
    if ARGV[2] ~= '1' then return 0 end
    lock.owner, lock.since, lock.channel = owner, now, ''
  elseif not holds(lock, owner, token, returned) then
    return 2
  end
  lock.vote = 2 ^ 52 -- no rollback may remove a renewed grant
  setToken(lock, token)
  renew(lock, ttl)
  save(lock)
  retain(lock, ARGV[1])
  return 1
end

contact(0)
local results = {}
for i, key in ipairs(KEYS) do
  results[i] = extend(key, ARGV[4 * i - 1], tonumber(ARGV[4 * i]), ARGV[4 * i + 1], ARGV[4 * i + 2])
end
results[#results + 1] = runID
return results
