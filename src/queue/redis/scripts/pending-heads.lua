-- Reads the next tasks of lanes atomically, so that a concurrent batch cannot make a lane appear empty.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  maximum count per lane   ARGV[2…] lanes "<priority>:<queue>"
-- Returns  states
--- @uses keys.lua: KEY

local states = {}
for lane = 2, #ARGV do
  local keys = redis.call("ZRANGEBYSCORE", KEY.PENDING_IN .. ARGV[lane], "-inf", "+inf", "LIMIT", 0, ARGV[1])
  for i, id in ipairs(keys) do
    keys[i] = KEY.STATE .. id
  end
  for _, state in ipairs(#keys > 0 and redis.call("MGET", unpack(keys)) or {}) do
    states[#states + 1] = state
  end
end
return states
