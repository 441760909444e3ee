-- Opens the Redis data and the logs of releases before mesh version 4. migration.ts is the part that runs in a node.
--- @uses backlog-index.lua: backlog_member
--- @uses keys.lua: KEY
--- @uses removal.lua: clear_holds
--- @uses state.lua: read_state, unpack_state
--- @uses working-set.lua: tasks, touch
--- @defines migration

local migration = {}

-- Indexes the next `remaining` pending tasks, lane by lane, after apply.lua has found the backlog index outdated.
-- Entries applied between two calls index their own tasks. Returns whether the index is complete.
function migration.rebuild_backlog(remaining)
  local lane, after = unpack(redis.call("HMGET", KEY.BACKLOG_REBUILD, "lane", "after"))
  while lane and remaining > 0 do
    local ids = redis.call("ZRANGEBYSCORE", KEY.PENDING_IN .. lane, "(" .. after, "+inf", "LIMIT", 0, remaining)
    for _, id in ipairs(ids) do
      local state = read_state(id)
      redis.call("ZADD", KEY.BACKLOG, "0", backlog_member(id, state))
      after = state[SEQUENCE]
    end
    remaining = remaining - #ids
    if remaining > 0 then
      lane, after = redis.call("ZRANGE", KEY.LANES, "(" .. lane, "+", "BYLEX", "LIMIT", 0, 1)[1], "-1"
    end
  end
  if lane then
    redis.call("HSET", KEY.BACKLOG_REBUILD, "lane", lane, "after", after)
  else
    redis.call("DEL", KEY.BACKLOG_REBUILD)
  end
  return not lane
end

-- Keep: restores completed tasks that are missing, because the snapshots of those releases omitted them.
function migration.keep(entry, command)
  local items = command[COMMAND.ITEMS]
  for i = 1, #items, KEEP_ITEM.LENGTH do
    local id = items[i + KEEP_ITEM.ID]
    if not tasks[id] then
      tasks[id] = unpack_state(items[i + KEEP_ITEM.STATE])
      clear_holds(tasks[id])
      if items[i + KEEP_ITEM.DATA] ~= "" then redis.call("SET", KEY.DATA .. id, items[i + KEEP_ITEM.DATA]) end
      if items[i + KEEP_ITEM.RESULT] ~= "" then redis.call("SET", KEY.RESULT_OF .. id, items[i + KEEP_ITEM.RESULT]) end
      touch(entry, id)
    end
  end
end
