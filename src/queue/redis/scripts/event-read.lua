-- Reads the stored event that another one repeats. Read-only. See is_repeated in step-commands.lua.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  task ID   ARGV[2] name   ARGV[3] event ID, or ""
-- Returns  its STEP record, or nil
--- @uses keys.lua: KEY
--- @uses steps.lua: steps

local id, name, event_id = ARGV[1], ARGV[2], ARGV[3]
local slot = redis.call("HGET", KEY.STEPS .. id, "id:" .. name .. "\1" .. event_id)
local function in_slot(number)
  return steps.find(id, STEP_KIND.EVENT, name .. (tonumber(number) > 1 and "#" .. number or ""))
end
if slot then return in_slot(slot) end
return in_slot(1) or in_slot(redis.call("HGET", KEY.STEPS .. id, "last:" .. name) or 1)
