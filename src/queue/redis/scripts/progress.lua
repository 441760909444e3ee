-- Stores the progress of running tasks, outside the Raft log. A value is kept if its fence is that of the
-- running or last attempt, or is ahead of Redis. The last value may arrive after the attempt ends, and the
-- first before Redis has applied the assignment.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV     id, fence, "<percent>" or "<percent> <data>", and so on
--- @uses ahead.lua: is_fence_unapplied
--- @uses keys.lua: KEY
--- @uses state.lua: read_state

for i = 1, #ARGV, 3 do
  local state = read_state(ARGV[i])
  if is_fence_unapplied(ARGV[i + 1]) or (state and state[FENCE] == tonumber(ARGV[i + 1])) then
    redis.call("SET", KEY.PROGRESS .. ARGV[i], ARGV[i + 1] .. " " .. ARGV[i + 2])
  end
end
