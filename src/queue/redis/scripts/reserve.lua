-- Lists the dependencies of a submission in flight, so that a dump includes them even if they have completed.
-- This is not replicated state: it only adds tasks to snapshots.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  a unique token and the task IDs, separated by spaces
--- @include "keys.lua"
local LIFETIME_SECONDS = 120 -- of a reservation whose leader did not remove it
local reserved, now = PREFIX .. "reserved", tonumber(redis.call("TIME")[1])
redis.call("ZADD", reserved, now + LIFETIME_SECONDS, ARGV[1])
for _, expired in ipairs(redis.call("ZRANGEBYSCORE", reserved, "-inf", now, "LIMIT", 0, 10)) do
  redis.call("ZREM", reserved, expired)
end
-- Older releases set a TTL, which lets Redis evict the key. An ACL written for them may deny PERSIST.
redis.pcall("PERSIST", reserved)
