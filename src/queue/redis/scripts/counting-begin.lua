-- Starts a recount of each queue's tasks, to verify the stored counts. From now on, counts.lua tracks changes
-- to tasks that are already counted. It replaces any count in progress. An abandoned count expires with its
-- lease.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  owner   ARGV[2] lease in ms
-- Returns  error "COUNTINGLOST …" while a snapshot is being loaded, or has to be, and "LATERLAYOUT <layout>"
--- @uses applied.lua: PARTIALLY_UPDATED, position
--- @uses clock.lua: clock_ms
--- @uses keys.lua: KEY

local rejection = position.open("-")
if rejection then return rejection end
if redis.call("EXISTS", KEY.RESTORING) == 1 or position.index == PARTIALLY_UPDATED then
  return redis.error_reply("COUNTINGLOST a snapshot is loaded")
end
redis.call("UNLINK", KEY.COUNTING, KEY.COUNTED)
redis.call(
  "HSET",
  KEY.COUNTING,
  "owner",
  ARGV[1],
  "lease_ms",
  ARGV[2],
  "step",
  0,
  "after",
  "-inf",
  "queue",
  "",
  "deadline_ms",
  clock_ms() + ARGV[2]
)
