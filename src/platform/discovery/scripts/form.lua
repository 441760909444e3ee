-- Bootstraps a mesh from nodes without Raft state, or reports why it cannot yet. The decision is atomic: one
-- caller bootstraps and the others read its result.
--
-- A wiped registry looks new until the live nodes re-register, so a settle time must pass after the first call.
--
-- KEYS[1] index of IDs
-- KEYS[2] formation record
-- KEYS[3] IDs seen with state
-- KEYS[4] time of the first call
-- ARGV[1] number of nodes required
-- ARGV[2] ID of the new mesh
-- ARGV[3] settle time in milliseconds
-- ARGV[4] ID of the caller
-- ARGV[5] channel
-- ARGV[6] number of voters
--
-- Returns one of:
-- {"formed", formation record, 1 if the caller was seen with state else 0}
-- {"waiting", number of nodes without state}
-- {"settling", milliseconds left}
-- {"living", ID of a node that has state and will write its formation record}
--- @uses leases.lua: allow_oom, live_nodes, now_ms

local formation_key, stateful_ids, first_call_key = KEYS[2], KEYS[3], KEYS[4]
local required_nodes, mesh_id, settle_ms = tonumber(ARGV[1]), ARGV[2], tonumber(ARGV[3])
local caller, channel, voters = ARGV[4], ARGV[5], tonumber(ARGV[6])

local current = redis.call("GET", formation_key)
if current then return { "formed", current, redis.call("SISMEMBER", stateful_ids, caller) } end

allow_oom()
local first_call_ms = tonumber(redis.call("GET", first_call_key) or "")
-- A time in the future means that the Redis clock was set back.
if not first_call_ms or first_call_ms > now_ms then
  first_call_ms = now_ms
  redis.call("SET", first_call_key, string.format("%d", now_ms))
end

local ids, addresses = {}, {}
local live, records = live_nodes()
for _, id in ipairs(live) do
  local ok, node = pcall(cjson.decode, records[id])
  if ok and type(node) == "table" and type(node.address) == "string" then
    if node.meshId then return { "living", id } end
    ids[#ids + 1] = id
    addresses[id] = node.address
  end
end
if #ids < required_nodes then return { "waiting", #ids } end

local remaining_ms = first_call_ms + settle_ms - now_ms
if remaining_ms > 0 then return { "settling", remaining_ms } end

table.sort(ids)
local members = {}
for i = 1, required_nodes do
  members[i] = { id = ids[i], address = addresses[ids[i]] }
end
current = cjson.encode({ meshId = mesh_id, members = members, voters = voters })
redis.call("SET", formation_key, current)
redis.call("PUBLISH", channel, "formed " .. mesh_id)
return { "formed", current, 0 }
