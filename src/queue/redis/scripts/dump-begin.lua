-- Starts a dump of all tasks and idempotency keys as of the applied index. From now on, before-images.lua
-- saves unread values before later entries change them. Only one dump runs at a time. An abandoned dump
-- expires with its lease.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  owner   ARGV[2] lease in ms   ARGV[3] maximum tasks that one entry may submit
-- ARGV[4]  maximum total size of the before-images, in bytes
-- Returns  the applied "<index> <term>"; "" while another dump or a restore is running, or a restore is needed;
--          error "LATERLAYOUT <layout>"
--- @uses applied.lua: PARTIALLY_UPDATED, position
--- @uses clock.lua: clock_ms
--- @uses keys.lua: KEY

if redis.call("EXISTS", KEY.RESTORING) == 1 then return "" end
if redis.call("EXISTS", KEY.DUMP) == 1 then
  local deadline_ms = tonumber(redis.call("HGET", KEY.DUMP, "deadline_ms"))
  if not deadline_ms or deadline_ms > clock_ms() then return "" end
end
local rejection = position.open("-")
if rejection then return rejection end
local index = position.index
if index == PARTIALLY_UPDATED then return "" end
redis.call("UNLINK", KEY.DUMP, KEY.DUMP_IMAGES, KEY.DUMP_DATA, KEY.DUMP_KEYS)
redis.call(
  "HSET",
  KEY.DUMP,
  "owner",
  ARGV[1],
  "index",
  index,
  "lease_ms",
  ARGV[2],
  "step",
  0,
  "max_sequence",
  string.format("%.0f", (tonumber(index) + 1) * ARGV[3] - 1),
  "max_bytes",
  ARGV[4],
  "stage",
  1,
  "lane",
  "",
  "after",
  -1,
  "cursor",
  "0",
  "images",
  0,
  "keys",
  0,
  "bytes",
  0,
  "read",
  0,
  "deadline_ms",
  clock_ms() + ARGV[2]
)
return index .. " " .. position.term
