-- Ends the caller's dump at any stage. Another owner's dump is unaffected.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  owner
-- Returns  1 if the caller's dump existed, otherwise 0
--- @include "keys.lua"
if redis.call("HGET", DUMP, "owner") ~= ARGV[1] then return 0 end
redis.call("UNLINK", DUMP, DUMP_IMAGES, DUMP_DATA, DUMP_KEYS)
return 1
