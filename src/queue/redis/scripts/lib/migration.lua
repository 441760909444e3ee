-- Opens the Redis data and the logs of releases before mesh version 4. migration.ts is the part that runs in a node.
--- @include "removal.lua"
local migration = {}

-- Indexes the next `remaining` pending tasks, lane by lane, after apply.lua has found the backlog index outdated.
-- Entries applied between two calls index their own tasks. Returns whether the index is complete.
function migration.rebuild_backlog(remaining)
  local lane, after = unpack(redis.call("HMGET", BACKLOG_REBUILD, "lane", "after"))
  while lane and remaining > 0 do
    local ids = redis.call("ZRANGEBYSCORE", PENDING_IN .. lane, "(" .. after, "+inf", "LIMIT", 0, remaining)
    for _, id in ipairs(ids) do
      local state = read_state(id)
      redis.call("ZADD", BACKLOG, "0", backlog_member(id, state))
      after = state[SEQUENCE]
    end
    remaining = remaining - #ids
    if remaining > 0 then
      lane, after = redis.call("ZRANGE", LANES, "(" .. lane, "+", "BYLEX", "LIMIT", 0, 1)[1], "-1"
    end
  end
  if lane then redis.call("HSET", BACKLOG_REBUILD, "lane", lane, "after", after) else redis.call("DEL", BACKLOG_REBUILD) end
  return not lane
end

-- Keep: restores completed tasks that are missing, because the snapshots of those releases omitted them.
-- command: kind, items (id, state, data or "", result or "")
function migration.keep(entry, command)
  local items = command[2]
  for i = 1, #items, 4 do
    local id = items[i]
    if not tasks[id] then
      tasks[id] = unpack_state(items[i + 1])
      clear_holds(tasks[id])
      if items[i + 2] ~= "" then redis.call("SET", DATA .. id, items[i + 2]) end
      if items[i + 3] ~= "" then redis.call("SET", RESULT_OF .. id, items[i + 3]) end
      touch(entry, id)
    end
  end
end
