-- Loads the idempotency keys of a snapshot.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  token   ARGV[2] step   ARGV[3…] key, its expiry and task in MessagePack, …
--- @include "allow-oom.lua"
--- @uses keys.lua: KEY
--- @uses variable-index.lua: index_variable
--- @include "restoring.lua"
for i = 3, #ARGV, 2 do
  local until_ms = cmsgpack.unpack(ARGV[i + 1])
  index_variable(ARGV[i], ARGV[i + 1])
  redis.call("SET", KEY.IDEMPOTENT .. ARGV[i], ARGV[i + 1])
  redis.call("ZADD", KEY.IDEMPOTENT_UNTIL, until_ms, ARGV[i])
end
