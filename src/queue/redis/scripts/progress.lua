-- Stores the progress of running tasks, outside the Raft log. A value is kept unless a later attempt has stored
-- one. An attempt's last value may arrive after the task has resumed from a suspension, and its
-- first before Redis has applied the assignment.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV     id, fence, "<percent>" or "<percent> <data>", and so on
--- @uses ahead.lua: is_fence_unapplied
--- @uses keys.lua: KEY
--- @uses state.lua: has_fence, read_state
--- @uses stored-progress.lua: progress_fence
--- @uses streams.lua: streams

for i = 1, #ARGV, 3 do
  local state, fence = read_state(ARGV[i]), tonumber(ARGV[i + 1])
  local is_latest = state
    and (fence == state[FENCE] or (fence < state[FENCE] and fence >= (progress_fence(ARGV[i]) or 0)))
  if is_latest or is_fence_unapplied(ARGV[i + 1]) then
    redis.call("SET", KEY.PROGRESS .. ARGV[i], ARGV[i + 1] .. " " .. ARGV[i + 2])
    if has_fence(state, fence) then streams.on_progress(ARGV[i], state) end
  end
end
streams.publish()
