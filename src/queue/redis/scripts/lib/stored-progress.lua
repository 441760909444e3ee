-- Progress outlasts suspensions. A reader decides from the task's history whether a value still applies (see
-- task-store.ts), so a reset that the history does not show must delete the value.
--- @uses keys.lua: KEY
--- @defines forget_progress, progress_fence

-- The fence of the attempt that stored the progress, or nil.
local function progress_fence(id)
  return tonumber(string.match(redis.call("GET", KEY.PROGRESS .. id) or "", "^%d+") or "")
end

-- Keeps the value of a later attempt, which can be ahead of Redis.
local function forget_progress(id, max_fence)
  if (progress_fence(id) or math.huge) <= max_fence then redis.call("DEL", KEY.PROGRESS .. id) end
end
