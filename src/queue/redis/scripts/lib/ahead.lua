-- An attempt may run, and its handler tell something, before Redis has the entry that gave it to its node.
-- Its task is there soon.
--- @include "applied.lua"
position.open("-")
local function is_ahead(fence) return tonumber(fence) > tonumber(position.index) end
