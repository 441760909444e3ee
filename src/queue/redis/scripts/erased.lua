-- Stores the time up to which deleted tasks are erased. It is a script so that a full Redis accepts it.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  log time
--- @include "allow-oom.lua"
redis.call("SET", KEYS[1] .. "erased", ARGV[1])
