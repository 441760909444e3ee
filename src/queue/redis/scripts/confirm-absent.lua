-- Fails if one of the keys that a reader did not find should exist; see ledger.lua.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV     string keys
--- @uses keys.lua: KEY
--- @uses ledger.lua: IS_COMPLETE, ledger

-- The sets that list a key may have been lost along with it.
if ledger.is_valid() then
  if not redis.call("ZSCORE", KEY.LEDGER, IS_COMPLETE) then ledger.fail(KEY.LEDGER) end
  local task_count = tonumber(redis.call("ZSCORE", KEY.LEDGER, KEY.ALL))
  if task_count and task_count ~= ledger.size_of(KEY.ALL) then ledger.fail(KEY.ALL) end
end
ledger.guards_reads = true
for _, key in ipairs(ARGV) do
  redis.call("GET", key)
end
