-- Lists the lines (see backlog-index.lua) that have pending tasks. If the index is being rebuilt, it first indexes
-- the next tasks.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  line to start after   ARGV[2] maximum number of lines to list and of tasks to index
-- Returns  line names, or nil while the index is incomplete
--- @uses keys.lua: KEY
--- @uses migration.lua: migration

local limit = tonumber(ARGV[2])

if redis.call("EXISTS", KEY.BACKLOG_REBUILD) == 1 then
  --- @include "allow-oom.lua"
  --- @include "migration.lua"
  if not migration.rebuild_backlog(limit) then return nil end
end

local lines, line = {}, ARGV[1]
while #lines < limit do
  local member = redis.call("ZRANGE", KEY.BACKLOG, "[" .. line .. "\1", "+", "BYLEX", "LIMIT", 0, 1)[1]
  if not member then break end
  line = string.match(member, "^%Z*")
  lines[#lines + 1] = line
end
return lines
