-- Detects a fence that is ahead of the applied index. A handler can report before Redis has applied the entry
-- that assigned its attempt, so its task may not exist yet.
--- @uses applied.lua: position
--- @defines is_fence_unapplied

position.open("-")
local function is_fence_unapplied(fence)
  return tonumber(fence) > tonumber(position.index)
end
