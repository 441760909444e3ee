-- The tasks that a batch touches. They are read with one MGET, changed in memory and written with one MSET.
-- Transitions edit only states, and set membership is derived from the status.
--- @uses before-images.lua: remember_original
--- @uses dump-record.lua: dump
--- @uses keys.lua: KEY
--- @uses listing.lua: listings
--- @uses state.lua: unpack_state
--- @defines add, argument_lists, call_in_chunks, changed, is_changed, load, load_task, stored_status, tasks, touch

local tasks = {} -- id -> state, or false if the task does not exist
local stored_status = {} -- id -> status stored in Redis
local changed, is_changed = {}, {} -- ids in the order of their first change

-- `key` is nil if the list has all the arguments.
local function call_in_chunks(command, key, list)
  for first = 1, #list, MAX_ARGS do
    local last = math.min(first + MAX_ARGS - 1, #list)
    if key then
      redis.call(command, key, unpack(list, first, last))
    else
      redis.call(command, unpack(list, first, last))
    end
  end
end

-- Returns a task's state, or false. `stored` is its value in Redis, if the caller has read that.
local function load_task(id, stored)
  if tasks[id] ~= nil then return tasks[id] end
  if stored == nil then stored = redis.call("GET", KEY.STATE .. id) end
  local state = stored and unpack_state(stored)
  tasks[id] = state
  if not state then return false end
  stored_status[id] = state[STATUS]
  if state.listing then listings.remember(id, state) end
  if dump then remember_original(id, stored, state) end
  return state
end

local function load(ids)
  for first = 1, #ids, MAX_ARGS do
    local unknown, keys, count = {}, {}, 0
    for i = first, math.min(first + MAX_ARGS - 1, #ids) do
      local id = ids[i]
      if tasks[id] == nil then
        count = count + 1
        unknown[count], keys[count] = id, KEY.STATE .. id
      end
    end
    local values = count > 0 and redis.call("MGET", unpack(keys))
    for i = 1, count do
      load_task(unknown[i], values[i])
    end
  end
end

-- Marks a task to be written at the next flush, without an event for watchers.
local function touch(entry, id)
  local state = tasks[id]
  state[CHANGED] = entry[ENTRY.INDEX]
  if state.packed then state.packed = nil end
  if state.suspension and state[STATUS] ~= SCHEDULED then state.suspension = nil end
  if state.listing then listings.update(entry, state) end
  if not is_changed[id] then
    is_changed[id] = true
    changed[#changed + 1] = id
  end
end

-- Appends to a list that stores its length, because the # operator performs a search.
local function add(list, first, second)
  local n = list.n + 1
  list[n], list.n = first, n
  if second then
    list[n + 1], list.n = second, n + 1
  end
end

-- Argument lists by key, which are created on first use. The array part has the keys, in that order.
local creating_lists = {
  __index = function(lists, key)
    lists[key], lists[#lists + 1] = { n = 0 }, key
    return lists[key]
  end,
}
local function argument_lists()
  return setmetatable({}, creating_lists)
end
