-- A handler can report before Redis has applied the entry that assigned its attempt. The task appears soon
-- afterwards.
--- @include "applied.lua"
position.open("-")
local function is_ahead(fence) return tonumber(fence) > tonumber(position.index) end
