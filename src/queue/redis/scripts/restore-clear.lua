-- Deletes, in pages, the keys that a snapshot replaces. It scans by name, because a script that failed midway
-- can leave the sets incomplete or inconsistent. Completed tasks that no entry after the snapshot has changed
-- are kept, since the log will not recreate them. All sets are deleted, and a second pass indexes the tasks
-- that were kept.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  token   ARGV[2] step   ARGV[3] approximate number of keys
-- Returns  1 while there is more to do, 0 at the end
--- @include "allow-oom.lua"
--- @include "removal.lua"
--- @include "restoring.lua"

-- The keys that a snapshot replaces, by their name up to the first colon, or by their whole name.
local OF_ONE_TASK = {
  ["task:"] = true, ["data:"] = true, ["result:"] = true, ["progress:"] = true, ["log:"] = true, ["steps:"] = true,
  ["adopted:"] = true,
}
local FOLLOWS = {
  ["pending:"] = true, ["counts:"] = true, ["idempotent:"] = true, ["unique:"] = true, ["dependents:"] = true,
  ["children:"] = true, ["debouncing:"] = true, ["keyed:"] = true, ["ended:"] = true,
}
local SETS = {
  ALL, DUE, LANES, IDEMPOTENT_UNTIL, DEADLINES, SETTLING, HELD, RELEASING, STALE_BRANCHES, COUNTING, COUNTED,
  DUMP, DUMP_IMAGES, DUMP_DATA, DUMP_KEYS, BACKLOG, BACKLOG_APPLIED, BACKLOG_REBUILD, KEY_ORDER, VARIABLES,
}
for _, key in pairs(STATUS_INDEX) do SETS[#SETS + 1] = key end

-- Whether the task is completed, has its result, and is unchanged since entry `keep`.
local function stays(id, keep)
  local value = redis.pcall("GET", STATE .. id)
  local is_state, state = pcall(unpack_state, value)
  return is_state and state[STATUS] == COMPLETED and state[CHANGED] <= keep
    and (state[RESULT] ~= ELSEWHERE or redis.call("EXISTS", RESULT_OF .. id) == 1)
end

-- For keys that only grow with the log. They remain valid unless they have the wrong type.
local function drop_unless(kind, key)
  if redis.call("TYPE", key).ok ~= kind then redis.call("UNLINK", key) end
end

local interrupted = take_step()
if interrupted then return interrupted end
local pass, cursor, keep = unpack(redis.call("HMGET", RESTORING, "pass", "cursor", "keep"))

local function remove(families, ids)
  local doomed = {}
  for i, family in ipairs(families) do
    if FOLLOWS[family] or (OF_ONE_TASK[family] and not stays(ids[i], tonumber(keep))) then
      doomed[#doomed + 1] = PREFIX .. family .. ids[i]
    end
  end
  for first = 1, #doomed, MAX_ARGS do
    redis.call("UNLINK", unpack(doomed, first, math.min(first + MAX_ARGS - 1, #doomed)))
  end
end

-- Flushes the tasks as if they were new, which adds them to every derived set.
local function list(families, ids)
  local found = {}
  for i, family in ipairs(families) do
    if family == "task:" and not redis.call("ZSCORE", ALL, ids[i]) then found[#found + 1] = ids[i] end
  end
  load(found)
  for _, id in ipairs(found) do
    if not is_changed[id] then
      if tasks[id][OPTIONS] ~= "" then forget_needs(tasks[id]) end
      stored_status[id], is_changed[id], changed[#changed + 1] = nil, true, id
    end
  end
  flush()
end

if pass == "remove" and cursor == "0" then
  redis.call("UNLINK", unpack(SETS))
  drop_unless("zset", QUEUES)
  drop_unless("stream", EVENTS)
end
local pattern = string.gsub(PREFIX, "[%*%?%[%]\\]", "\\%0") .. "*"
local scanned = redis.call("SCAN", cursor, "MATCH", pattern, "COUNT", ARGV[3])
local families, ids = {}, {}
for i, key in ipairs(scanned[2]) do
  families[i], ids[i] = string.match(string.sub(key, #PREFIX + 1), "^([^:]*:?)(.*)$")
end
if pass == "remove" then remove(families, ids) else list(families, ids) end
local is_over = scanned[1] == "0"
if is_over and pass == "list" then return 0 end
redis.call("HSET", RESTORING, "cursor", scanned[1], "pass", is_over and "list" or pass)
return 1
