-- Lists the lines (see backlog-index.lua) that have pending tasks. If the index is being rebuilt (see
-- apply.lua), it first indexes the next tasks, lane by lane. Entries applied between two calls index their
-- own tasks.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  line to start after   ARGV[2] maximum number of lines to list and of tasks to index
-- Returns  line names, or nil while the index is incomplete
--- @include "backlog-index.lua"
local limit = tonumber(ARGV[2])

local lane, after = unpack(redis.call("HMGET", BACKLOG_REBUILD, "lane", "after"))
if lane then
--- @include "allow-oom.lua"
  local remaining = limit
  while lane and remaining > 0 do
    local ids = redis.call("ZRANGEBYSCORE", PENDING_IN .. lane, "(" .. after, "+inf", "LIMIT", 0, remaining)
    for _, id in ipairs(ids) do
      local state = unpack_state(redis.call("GET", STATE .. id))
      redis.call("ZADD", BACKLOG, "0", backlog_member(id, state))
      after = state[SEQUENCE]
    end
    remaining = remaining - #ids
    if remaining > 0 then
      lane, after = redis.call("ZRANGE", LANES, "(" .. lane, "+", "BYLEX", "LIMIT", 0, 1)[1], "-1"
    end
  end
  if lane then
    redis.call("HSET", BACKLOG_REBUILD, "lane", lane, "after", after)
    return nil
  end
  redis.call("DEL", BACKLOG_REBUILD)
end

local lines, line = {}, ARGV[1]
while #lines < limit do
  local member = redis.call("ZRANGE", BACKLOG, "[" .. line .. "\1", "+", "BYLEX", "LIMIT", 0, 1)[1]
  if not member then break end
  line = string.match(member, "^%Z*")
  lines[#lines + 1] = line
end
return lines
