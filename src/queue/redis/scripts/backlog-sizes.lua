-- Measures lines (see backlog-index.lua) without reading more than the two ends of each.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV     lines
-- Returns  for each line: {number of pending tasks, the earlier due time of its first and last task}
--- @uses backlog-seek.lua: task_id_of
--- @uses keys.lua: KEY
--- @uses listing.lua: listings
--- @uses state.lua: read_state

local function due_at(rank)
  local member = redis.call("ZRANGE", KEY.BACKLOG, rank, rank)[1]
  local id = task_id_of(member, #string.match(member, "^%Z*%z%Z*"))
  return read_state(id)[RUN_AT]
end

local sizes = {}
for i, line in ipairs(ARGV) do
  local from, to = listings.count_before(KEY.BACKLOG, line .. "\0"), listings.count_before(KEY.BACKLOG, line .. "\1")
  sizes[i] = { to - from, to > from and math.min(due_at(from), due_at(to - 1)) or 0 }
end
return sizes
