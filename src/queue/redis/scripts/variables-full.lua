-- Lists the queues whose variables have reached a limit; see variable-index.lua.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  maximum number of variables   ARGV[2] maximum size in bytes
--- @uses keys.lua: KEY

redis.call("ZCARD", KEY.VARIABLES) -- the totals are wrong if this index has lost members
local queues = redis.call("ZRANGEBYSCORE", KEY.VARIABLE_COUNTS, ARGV[1], "+inf")
for _, queue in ipairs(redis.call("ZRANGEBYSCORE", KEY.VARIABLE_BYTES, ARGV[2], "+inf")) do
  queues[#queues + 1] = queue
end
return queues
