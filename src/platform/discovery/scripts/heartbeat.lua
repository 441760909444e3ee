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
local node, index, formation, stateful = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local id, record, life, channel = ARGV[1], ARGV[2], ARGV[3], ARGV[4]
local mesh, own = ARGV[5], ARGV[6]

local function is_superseded(found)
  for _, one in ipairs(cjson.decode(ARGV[7])) do
    if one == found then return true end
  end
  return false
end

local before = get_leased(node) or ''
if mesh ~= '' and before ~= '' and before ~= record then
  local ok, other = pcall(cjson.decode, before)
  if ok and type(other) == 'table' and other.meshId == mesh
    and (tonumber(other.incarnation) or 0) > tonumber(ARGV[8]) then
    return { 'replaced', before, '' }
  end
end

allow_oom()
local current = redis.call('GET', formation) or ''
local changed = false
if mesh ~= '' then
  if current == '' then
    redis.call('SET', formation, own)
    current, changed = own, true
  else
    local ok, decoded = pcall(cjson.decode, current)
    local found = ok and type(decoded) == 'table' and decoded.meshId
    if found ~= mesh then
      if not is_superseded(found) then return { 'mismatch', current, '' } end
      redis.call('SET', formation, own)
      redis.call('DEL', stateful)
      current, changed = own, true
    end
  end
  redis.call('SADD', stateful, id)
end

if before == record then before = '' else changed = true end
set_leased(node, record, life)
redis.call('SADD', index, id)
if changed then redis.call('PUBLISH', channel, 'changed ' .. id) end
return { 'registered', current, before }
