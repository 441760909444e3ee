-- Stores the mesh's settings (schedules, queues, drained nodes) for recovery after the loss of all disks. The
-- copy is written outside the Raft log and may lag behind it.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  log index that the settings reflect   ARGV[2] the tables, as snapshot frames
-- Returns  1, or 0 if a newer copy is stored
--- @include "allow-oom.lua"
--- @uses keys.lua: KEY

local stored_index = tonumber(redis.call("HGET", KEY.SETTINGS, "index") or "0")
if stored_index > tonumber(ARGV[1]) then return 0 end
redis.call("HSET", KEY.SETTINGS, "index", ARGV[1], "tables", ARGV[2])
return 1
