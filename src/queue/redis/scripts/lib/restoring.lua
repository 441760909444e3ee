-- Checks that the steps of a restore run in order, each exactly once. A restore is invalid if Redis loses its
-- latest steps or another leader starts a new one.
-- ARGV[1]  token of the restore   ARGV[2] step number, from 0
--- @include "keys.lua"
local function advance_restore()
  local progress = redis.call("HMGET", RESTORING, "token", "step")
  if progress[1] ~= ARGV[1] or progress[2] ~= ARGV[2] then
    return redis.error_reply("RESTOREINTERRUPTED " .. (progress[1] and "another restore or step" or "none is under way"))
  end
  redis.call("HINCRBY", RESTORING, "step", 1)
end
