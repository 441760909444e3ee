-- Removes a node's record if it is still the one that this process wrote.
--
-- KEYS[1] node record
-- KEYS[2] index of IDs
-- ARGV[1] ID
-- ARGV[2] record
-- ARGV[3] channel
--
-- Returns 1 if it was removed, otherwise 0.
--- @uses leases.lua: delete_leased, get_leased

local node_key, index_key = KEYS[1], KEYS[2]
local id, record, channel = ARGV[1], ARGV[2], ARGV[3]

if get_leased(node_key) ~= record then return 0 end
delete_leased(node_key)
redis.call("SREM", index_key, id)
redis.call("PUBLISH", channel, "left " .. id)
return 1
