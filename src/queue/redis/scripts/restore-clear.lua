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
--- @uses state.lua: unpack_state
--- @uses working-set.lua: call_in_chunks, changed, is_changed, load, stored_status, tasks
--- @include "restoring.lua"

-- See key-macros.ts.
local clearing = KEY_CLEARING
local types = KEY_TYPES
local cleared_keys = CLEARED_KEYS

-- Whether the task is completed, has its result, and is unchanged since entry `keep_through`.
local function is_retained(id, keep_through)
  local value = redis.pcall("GET", KEY.STATE .. id)
  local is_state, state = pcall(unpack_state, value)
  return is_state
    and state[STATUS] == COMPLETED
    and state[CHANGED] <= keep_through
    and (state[RESULT] ~= STORED_SEPARATELY or redis.call("EXISTS", KEY.RESULT_OF .. id) == 1)
end

local pass, cursor, keep_through = unpack(redis.call("HMGET", KEY.RESTORING, "pass", "cursor", "keep"))

local function delete_keys(stems, ids)
  local keys = {}
  for i, stem in ipairs(stems) do
    local key = PREFIX .. stem .. ids[i]
    if
      clearing[stem] == "always"
      or (clearing[stem] == "with its task" and not is_retained(ids[i], tonumber(keep_through)))
      or (types[stem] and redis.call("TYPE", key).ok ~= types[stem])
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
local function reindex_tasks(stems, ids)
  local found = {}
  for i, stem in ipairs(stems) do
    if PREFIX .. stem == KEY.STATE and not redis.call("ZSCORE", KEY.ALL, ids[i]) then found[#found + 1] = ids[i] end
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

if pass == "remove" and cursor == "0" then redis.call("UNLINK", unpack(cleared_keys)) end
local pattern = string.gsub(PREFIX, "[%*%?%[%]\\]", "\\%0") .. "*"
local scanned = redis.call("SCAN", cursor, "MATCH", pattern, "COUNT", ARGV[3])
local stems, ids = {}, {}
for i, key in ipairs(scanned[2]) do
  stems[i], ids[i] = string.match(string.sub(key, #PREFIX + 1), "^([^:]*:?)(.*)$")
end
if pass == "remove" then
  delete_keys(stems, ids)
else
  reindex_tasks(stems, ids)
end
local is_scan_done = scanned[1] == "0"
if is_scan_done and pass == "list" then return 0 end
redis.call("HSET", KEY.RESTORING, "cursor", scanned[1], "pass", is_scan_done and "list" or pass)
return 1
