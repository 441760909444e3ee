-- Deletes, in pages, the keys that a snapshot replaces. It scans by name, because a script that failed midway
-- can leave the sets incomplete or inconsistent. Completed tasks that no entry after the snapshot has changed
-- are kept, since the log will not recreate them. All sets are deleted, and a second pass indexes the tasks
-- that were kept.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  token   ARGV[2] step   ARGV[3] approximate number of keys
-- Returns  1 while there is more to do, 0 at the end
--- @include "allow-oom.lua"
--- @uses flush.lua: flush
--- @uses keys.lua: KEY, PREFIX
--- @uses ledger.lua: ledger
--- @uses removal.lua: clear_holds
--- @uses state.lua: STATUS_INDEX, unpack_state
--- @uses working-set.lua: call_in_chunks, changed, is_changed, load, stored_status, tasks
--- @include "restoring.lua"

-- The keys that a snapshot replaces, by their name up to the first colon, or by their whole name.
local TASK_KEY_TYPES = {
  ["task:"] = true,
  ["data:"] = true,
  ["result:"] = true,
  ["progress:"] = true,
  ["log:"] = true,
  ["steps:"] = true,
  ["adopted:"] = true,
}
local REBUILT_KEY_TYPES = {
  ["pending:"] = true,
  ["counts:"] = true,
  ["idempotent:"] = true,
  ["unique:"] = true,
  ["dependents:"] = true,
  ["children:"] = true,
  ["debouncing:"] = true,
  ["keyed:"] = true,
  ["ended:"] = true,
}
local SETS = {
  KEY.ALL,
  KEY.DUE,
  KEY.LANES,
  KEY.IDEMPOTENT_UNTIL,
  KEY.DEADLINES,
  KEY.SETTLING,
  KEY.HELD,
  KEY.RELEASING,
  KEY.STALE_BRANCHES,
  KEY.COUNTING,
  KEY.COUNTED,
  KEY.DUMP,
  KEY.DUMP_IMAGES,
  KEY.DUMP_DATA,
  KEY.DUMP_KEYS,
  KEY.BACKLOG,
  KEY.BACKLOG_APPLIED,
  KEY.BACKLOG_REBUILD,
  KEY.KEY_ORDER,
  KEY.VARIABLES,
  KEY.VARIABLE_COUNTS,
  KEY.VARIABLE_BYTES,
  KEY.LISTED,
  KEY.NOTICED,
}
for _, key in pairs(STATUS_INDEX) do
  SETS[#SETS + 1] = key
end

-- Whether the task is completed, has its result, and is unchanged since entry `keep_through`.
local function is_retained(id, keep_through)
  local value = redis.pcall("GET", KEY.STATE .. id)
  local is_state, state = pcall(unpack_state, value)
  return is_state
    and state[STATUS] == COMPLETED
    and state[CHANGED] <= keep_through
    and (state[RESULT] ~= STORED_SEPARATELY or redis.call("EXISTS", KEY.RESULT_OF .. id) == 1)
end

-- For append-only keys, which remain valid after a restore unless they have the wrong type.
local function delete_unless_type(kind, key)
  if redis.call("TYPE", key).ok ~= kind then redis.call("UNLINK", key) end
end

local pass, cursor, keep_through = unpack(redis.call("HMGET", KEY.RESTORING, "pass", "cursor", "keep"))

local function delete_keys(key_types, ids)
  local keys = {}
  for i, key_type in ipairs(key_types) do
    local key = PREFIX .. key_type .. ids[i]
    if
      REBUILT_KEY_TYPES[key_type]
      or (TASK_KEY_TYPES[key_type] and not is_retained(ids[i], tonumber(keep_through)))
      or ledger.size_of(key) == -1
    then
      keys[#keys + 1] = key
    else
      ledger.adopt(key)
    end
  end
  call_in_chunks("UNLINK", nil, keys)
end

-- Flushes the tasks as if they were new, which adds them to every derived set.
local function reindex_tasks(key_types, ids)
  local found = {}
  for i, key_type in ipairs(key_types) do
    if key_type == "task:" and not redis.call("ZSCORE", KEY.ALL, ids[i]) then found[#found + 1] = ids[i] end
  end
  load(found)
  for _, id in ipairs(found) do
    if not is_changed[id] then
      if tasks[id][OPTIONS] ~= "" then clear_holds(tasks[id]) end
      stored_status[id], is_changed[id], changed[#changed + 1] = nil, true, id
    end
  end
  flush()
end

if pass == "remove" and cursor == "0" then
  redis.call("UNLINK", unpack(SETS))
  delete_unless_type("zset", KEY.QUEUES)
  delete_unless_type("stream", KEY.EVENTS)
  delete_unless_type("zset", KEY.LARGE_EVENTS)
end
local pattern = string.gsub(PREFIX, "[%*%?%[%]\\]", "\\%0") .. "*"
local scanned = redis.call("SCAN", cursor, "MATCH", pattern, "COUNT", ARGV[3])
local key_types, ids = {}, {}
for i, key in ipairs(scanned[2]) do
  key_types[i], ids[i] = string.match(string.sub(key, #PREFIX + 1), "^([^:]*:?)(.*)$")
end
if pass == "remove" then
  delete_keys(key_types, ids)
else
  reindex_tasks(key_types, ids)
end
local is_scan_done = scanned[1] == "0"
if is_scan_done and pass == "list" then return 0 end
redis.call("HSET", KEY.RESTORING, "cursor", scanned[1], "pass", is_scan_done and "list" or pass)
return 1
