-- Ends the caller's dump at any stage. Another owner's dump is unaffected.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  owner
-- Returns  1 if the caller's dump existed, otherwise 0
--- @uses keys.lua: KEY

if redis.call("HGET", KEY.DUMP, "owner") ~= ARGV[1] then return 0 end
redis.call("UNLINK", KEY.DUMP, KEY.DUMP_IMAGES, KEY.DUMP_DATA, KEY.DUMP_KEYS)
return 1
