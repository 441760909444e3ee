-- Starts a dump of all tasks and idempotency keys as of the applied index. From now on, before-images.lua
-- saves unread values before later entries change them. Only one dump runs at a time. An abandoned dump
-- expires with its lease.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  owner   ARGV[2] lease in ms   ARGV[3] maximum tasks that one entry may submit
-- ARGV[4]  maximum total size of the before-images, in bytes
-- ARGV[5]  "1" if an older release may lead: the lease is then a TTL instead of a deadline
-- Returns  the applied "<index> <term>"; "" while another dump or a restore is running, or a restore is needed,
--          and while an older release has too many tasks to settle; error "LATERLAYOUT <layout>"
--- @include "applied.lua"
--- @include "clock.lua"
--- @include "state.lua"
local MAX_SETTLING = 1000
local has_ttl = ARGV[5] == "1"
if redis.call("EXISTS", RESTORING) == 1 then return "" end
if redis.call("EXISTS", DUMP) == 1 then
  local deadline_ms = tonumber(redis.call("HGET", DUMP, "deadline_ms"))
  if not deadline_ms or deadline_ms > clock_ms() then return "" end
end
local rejection = position.open("-")
if rejection then return rejection end
local index = position.index
if index == PARTIALLY_UPDATED then return "" end
-- An older leader keeps no image of a completed task whose dependents have yet to be updated.
local ids = has_ttl and redis.call("ZRANGEBYSCORE", SETTLING, 1, 1, "LIMIT", 0, MAX_SETTLING + 1) or {}
if #ids > MAX_SETTLING then return "" end
local images, bytes = {}, 0
for i, id in ipairs(ids) do
  local state = redis.call("GET", STATE .. id)
  if not state then return "" end
  images[2 * i - 1], images[2 * i], bytes = id, state, bytes + #id + #state
end
redis.call("UNLINK", DUMP, DUMP_IMAGES, DUMP_DATA, DUMP_KEYS)
for i = 1, #images, 2 do redis.call("RPUSH", DUMP_IMAGES, images[i], images[i + 1]) end
redis.call("HSET", DUMP, "owner", ARGV[1], "index", index, "lease_ms", ARGV[2], "step", 0,
  "max_sequence", string.format("%.0f", (tonumber(index) + 1) * ARGV[3] - 1), "max_bytes", ARGV[4],
  "stage", 1, "lane", "", "after", -1, "cursor", "0",
  "images", #ids, "keys", 0, "bytes", bytes, "read", 0)
if has_ttl then
  redis.call("PEXPIRE", DUMP, ARGV[2])
  redis.call("PEXPIRE", DUMP_IMAGES, 2 * ARGV[2])
else
  redis.call("HSET", DUMP, "deadline_ms", clock_ms() + ARGV[2])
end
return index .. " " .. position.term
