-- Counts the pending tasks of each line (see backlog-index.lua) by the ranks of the lines' first members.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  line to start after   ARGV[2] maximum number of lines
-- Returns  {{line, count}, …}
--- @include "keys.lua"
local function next_line(after)
  local member = redis.call("ZRANGE", BACKLOG, "[" .. after .. "\1", "+", "BYLEX", "LIMIT", 0, 1)[1]
  if not member then return nil, redis.call("ZCARD", BACKLOG) end
  return string.match(member, "^%Z*"), redis.call("ZRANK", BACKLOG, member)
end

local sizes, line, rank = {}, next_line(ARGV[1])
while line and #sizes < tonumber(ARGV[2]) do
  local following, following_rank = next_line(line)
  sizes[#sizes + 1] = { line, following_rank - rank }
  line, rank = following, following_rank
end
return sizes
