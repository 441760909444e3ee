-- Reads the next tasks of a lane atomically, so that a concurrent batch cannot make the lane appear empty.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  lane "<priority>:<queue>"   ARGV[2] sequence to start after   ARGV[3] maximum count
-- Returns  states
--- @uses keys.lua: KEY

local ids = redis.call("ZRANGEBYSCORE", KEY.PENDING_IN .. ARGV[1], "(" .. ARGV[2], "+inf", "LIMIT", 0, ARGV[3])
if #ids == 0 then return {} end
local keys = {}
for i, id in ipairs(ids) do
  keys[i] = KEY.STATE .. id
end
return redis.call("MGET", unpack(keys))
