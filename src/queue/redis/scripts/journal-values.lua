-- Reads the values of some of a task's STEP records. Read-only.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  id   ARGV[2…] positions
-- Returns  the values, or nil if a record is missing
--- @uses steps.lua: steps

local id, values = ARGV[1], {}
local count = steps.count(id)
for at = 2, #ARGV do
  if tonumber(ARGV[at]) > count then return nil end
  values[at - 1] = steps.value_of(id, ARGV[at], steps.record_at(id, ARGV[at]))
end
return values
