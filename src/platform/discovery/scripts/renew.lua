-- Extends the TTL of a node's record without rewriting it.
--
-- KEYS[1] node record
-- KEYS[2] formation record
-- ARGV[1] TTL in milliseconds
--
-- Returns {record, formation record}, with nil for one that is missing or was evicted.
--- @uses leases.lua: allow_oom, set_deadline

local node_key, ttl_ms = KEYS[1], ARGV[1]

allow_oom()
if redis.call("PEXPIRE", node_key, ttl_ms) == 1 then set_deadline(node_key, ttl_ms) end
return redis.call("MGET", node_key, KEYS[2])
