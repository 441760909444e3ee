-- Ends the script unless it is the next step of the restore. A restore is invalid if Redis loses its
-- latest steps or another leader starts a new one.
-- ARGV[1]  token of the restore   ARGV[2] step number, from 0
--- @uses keys.lua: KEY
--- @uses ledger.lua: ledger

ledger.guards_reads = false
local token, step = unpack(redis.call("HMGET", KEY.RESTORING, "token", "step"))
if token ~= ARGV[1] or step ~= ARGV[2] then
  return redis.error_reply("RESTOREINTERRUPTED " .. (token and "another restore or step" or "none is under way"))
end
redis.call("HINCRBY", KEY.RESTORING, "step", 1)
