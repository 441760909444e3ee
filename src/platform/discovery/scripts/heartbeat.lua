-- Writes or renews a node's record, unless the registry belongs to another mesh. A mesh that the node's mesh
-- replaced in disaster recovery is overwritten. Publishes a notification if the record is new or changed.
--
-- KEYS[1] node record
-- KEYS[2] index of IDs
-- KEYS[3] formation record
-- KEYS[4] IDs seen with Raft state
-- ARGV[1] ID
-- ARGV[2] record
-- ARGV[3] TTL in milliseconds
-- ARGV[4] channel
-- ARGV[5] mesh ID of the node's Raft state, or ""
-- ARGV[6] formation record to write if none exists, or ""
-- ARGV[7] JSON array of the IDs of the meshes that its mesh replaced
-- ARGV[8] log incarnation; a higher one with the same ID has replaced this node
--
-- Returns {"registered" | "mismatch", formation record or "", previous record if different or ""}, or
-- {"replaced", the other node's record, ""}.
--- @uses leases.lua: allow_oom, get_leased, set_leased

local node_key, index_key, formation_key, stateful_ids = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local id, record, ttl_ms, channel = ARGV[1], ARGV[2], ARGV[3], ARGV[4]
local mesh_id, own_formation = ARGV[5], ARGV[6]

local function is_superseded(found_mesh_id)
  for _, superseded_id in ipairs(cjson.decode(ARGV[7])) do
    if superseded_id == found_mesh_id then return true end
  end
  return false
end

local previous = get_leased(node_key) or ""
local current = redis.call("GET", formation_key) or ""
if previous ~= "" and previous ~= record then
  local ok, other = pcall(cjson.decode, previous)
  if ok and type(other) == "table" and other.meshId then
    -- A process without state may be in the wrong Redis. It must not displace a member before it is admitted.
    if mesh_id == "" and current ~= "" then return { "registered", current, "" } end
    if other.meshId == mesh_id and (tonumber(other.incarnation) or 0) > tonumber(ARGV[8]) then
      return { "replaced", previous, "" }
    end
  end
end

allow_oom()
local changed = false
if mesh_id ~= "" then
  if current == "" then
    redis.call("SET", formation_key, own_formation)
    current, changed = own_formation, true
  else
    local ok, decoded = pcall(cjson.decode, current)
    local found_mesh_id = ok and type(decoded) == "table" and decoded.meshId
    if found_mesh_id ~= mesh_id then
      if not is_superseded(found_mesh_id) then return { "mismatch", current, "" } end
      redis.call("SET", formation_key, own_formation)
      redis.call("DEL", stateful_ids)
      current, changed = own_formation, true
    end
  end
  redis.call("SADD", stateful_ids, id)
end

if previous == record then
  previous = ""
else
  changed = true
end
set_leased(node_key, record, ttl_ms)
redis.call("SADD", index_key, id)
if changed then redis.call("PUBLISH", channel, "changed " .. id) end
return { "registered", current, previous }
