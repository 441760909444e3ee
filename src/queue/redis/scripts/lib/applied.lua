-- The applied position, as applied-value.ts reads it: "<index> <term> <last> <mesh> <layout>". <last> is the
-- index of the last entry that changed a task, and <mesh> is the mesh ID. Either is "-" if unknown, as <last>
-- is after a restore. <layout> is the storage format. Redis does not roll back a script that fails, for
-- example on a denied command, a key of the wrong type or a bug. A script therefore first marks the data as
-- invalid, with "-1 0 <previous index> <mesh>", and writes the new position last. If it fails in between, the
-- next leader finds the marker and restores Redis.
-- Two leading zeros in <layout> mean that the ledger is maintained. A separate key could be evicted with the data.
--- @uses keys.lua: KEY
--- @uses ledger.lua: ledger
--- @defines PARTIALLY_UPDATED, position

local PARTIALLY_UPDATED = "-1"
local position = { index = "0", term = "0", last = "-", mesh = "-", has_ledger = false }

-- Reads the position for `owner`, which is "<mesh ID> <superseded IDs> …", or "-" for any mesh. A superseded
-- mesh's data counts as PARTIALLY_UPDATED, because its log has diverged. Returns an error reply if the keys hold
-- another mesh's data or a later release's layout.
function position.open(owner)
  local mesh, superseded = string.match(owner, "^(%S+)(.*)$")
  local stored = redis.pcall("GET", KEY.APPLIED)
  if stored then
    -- Another application's value counts as PARTIALLY_UPDATED.
    local text = type(stored) == "string" and stored or ""
    local index, term, last, found, layout = string.match(text, "^(%-?%d+) ?(%d*) ?([%d-]*) ?(%S*) ?(%d*)$")
    if (tonumber(layout) or 0) > STATE_LAYOUT then return redis.error_reply("LATERLAYOUT " .. layout) end
    position.index, position.term = index or PARTIALLY_UPDATED, term or "0"
    position.has_ledger = string.sub(layout or "", 1, 2) == "00"
    if last and last ~= "" then position.last = last end
    if found and found ~= "" then position.mesh = found end
  end
  if mesh == "-" then return nil end
  if position.mesh ~= "-" and position.mesh ~= mesh then
    if not string.find(superseded .. " ", " " .. position.mesh .. " ", 1, true) then
      return redis.error_reply("FOREIGNMESH " .. position.mesh)
    end
    if position.index ~= PARTIALLY_UPDATED then
      position.index, position.last = PARTIALLY_UPDATED, position.index
    end
  end
  position.mesh = mesh
end

function position.write(index, term, last)
  ledger.unchecked("SET", KEY.APPLIED, table.concat({ index, term, last, position.mesh, "00" .. STATE_LAYOUT }, " "))
end
