-- Starts a restore from a snapshot. No entry is applied until it finishes, and a leader that finds it
-- incomplete starts over. Aborts any dump or task count in progress.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  token   ARGV[2] term of the restoring leader   ARGV[3] index of the snapshot
-- ARGV[4]  expected applied index, or -1 after an incomplete restore or a script that failed midway
-- ARGV[5]  identity of the mesh, "-" for none   ARGV[6] 1 if the snapshot includes completed tasks
-- Returns  error "RESTOREINTERRUPTED …" if Redis is at another index or a leader of a later
--          term is restoring; error "FOREIGNMESH <identity>" if the queue belongs to another mesh;
--          error "LATERLAYOUT <layout>" if a later release has written it
--- @include "allow-oom.lua"
--- @uses applied.lua: PARTIALLY_UPDATED, position
--- @uses keys.lua: KEY
--- @uses ledger.lua: ledger

local rejection = position.open(ARGV[5])
if rejection then return rejection end
local applied, term = position.index, nil

-- The last fully applied entry, regardless of any failed script or restore since.
local last_intact_index = tonumber(applied == PARTIALLY_UPDATED and position.last or applied) or 0
if redis.call("EXISTS", KEY.RESTORING) == 1 then
  local previous_term, keep = unpack(redis.pcall("HMGET", KEY.RESTORING, "term", "keep"))
  applied, term, last_intact_index = PARTIALLY_UPDATED, tonumber(previous_term), tonumber(keep) or 0
end
if applied ~= ARGV[4] or (term and term > tonumber(ARGV[2])) then
  return redis.error_reply("RESTOREINTERRUPTED Redis has applied entry " .. applied)
end

-- A Redis that is behind the snapshot may have completed tasks that were deleted since.
if ARGV[6] == "1" and last_intact_index < tonumber(ARGV[3]) then last_intact_index = 0 end

-- Write the marker first, so that the state is not trusted until the restore finishes.
if not term then redis.call("UNLINK", KEY.RESTORING) end
redis.call(
  "HSET",
  KEY.RESTORING,
  "token",
  ARGV[1],
  "term",
  ARGV[2],
  "index",
  ARGV[3],
  "step",
  0,
  "keep",
  math.min(last_intact_index, tonumber(ARGV[3])),
  "pass",
  "remove",
  "cursor",
  "0"
)
redis.call("UNLINK", KEY.SETTINGS)
ledger.reset(true)
position.write(0, 0, "-")
redis.call("PUBLISH", KEY.APPLIED, 0)
