-- Fails if one of the keys that a reader did not find should exist; see ledger.lua.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV     string keys
--- @uses ledger.lua: ledger

ledger.guards_reads = true
for _, key in ipairs(ARGV) do
  redis.call("GET", key)
end
