-- Reads the whole registry atomically.
--
-- KEYS[1] index of IDs
-- KEYS[2] formation record
--
-- Returns {formation record or "", id, record, id, record, …}.
--- @uses leases.lua: live_nodes

local reply = { redis.call("GET", KEYS[2]) or "" }
local ids, records = live_nodes()
for _, id in ipairs(ids) do
  reply[#reply + 1] = id
  reply[#reply + 1] = records[id]
end
return reply
