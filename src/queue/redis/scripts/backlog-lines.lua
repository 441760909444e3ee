-- Lists the lines (see backlog-index.lua) that have pending tasks.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  line to start after   ARGV[2] maximum number of lines
-- Returns  line names
--- @uses keys.lua: KEY

local limit = tonumber(ARGV[2])

local lines, line = {}, ARGV[1]
while #lines < limit do
  local member = redis.call("ZRANGE", KEY.BACKLOG, "[" .. line .. "\1", "+", "BYLEX", "LIMIT", 0, 1)[1]
  if not member then break end
  line = string.match(member, "^%Z*")
  lines[#lines + 1] = line
end
return lines
