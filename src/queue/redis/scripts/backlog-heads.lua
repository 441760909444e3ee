-- Reads the head of each ordered key, which is the task whose turn it is to run.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV     queue, key, queue, key, …
-- Returns  the states of the heads that exist
--- @uses backlog-seek.lua: head_of
--- @uses keys.lua: KEY

local states = {}
for i = 1, #ARGV, 2 do
  local id = head_of(ARGV[i], ARGV[i + 1])
  if id then states[#states + 1] = redis.call("GET", KEY.STATE .. id) end
end
return states
