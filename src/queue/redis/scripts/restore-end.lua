-- Finishes a restore. Redis now reflects the log up to the snapshot, and entries can be applied again. Earlier
-- events are unknown, see apply.lua.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  token   ARGV[2] step   ARGV[3] index of the snapshot   ARGV[4] its term
-- ARGV[5]  identity of the mesh, "-" for none   ARGV[6] last index of the log, 0 if unknown
--- @include "allow-oom.lua"
--- @uses applied.lua: position
--- @uses keys.lua: KEY
--- @include "restoring.lua"
position.open(ARGV[5])
position.write(ARGV[3], ARGV[4], "-")
redis.call("SET", KEY.BACKLOG_APPLIED, ARGV[3])
if ARGV[6] ~= "0" then redis.call("SET", KEY.STREAMS_LOST, ARGV[6]) end
redis.call("UNLINK", KEY.RESTORING)
redis.call("PUBLISH", KEY.APPLIED, ARGV[3])
