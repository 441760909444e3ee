-- Finds the tasks that hold a child or a unique key.
--- @uses keys.lua: KEY
--- @uses listed-keys.lua: listed_keys
--- @uses options.lua: holds_children, is_finished
--- @uses working-set.lua: load_task, tasks
--- @defines retaining_parent, unique_key_holder

-- The state of a task's parent if it holds its children. Any other parent may be missing in a replay.
local function retaining_parent(family)
  if family[FAMILY.PARENT_SEQUENCE] == "" then return nil end
  local parent = load_task(family[FAMILY.PARENT])
  return parent and parent[SEQUENCE] == family[FAMILY.PARENT_SEQUENCE] and holds_children(parent) and parent or nil
end

-- Returns the unfinished task that holds a unique key, or nil. It checks the task's state, so that a stale key
-- cannot block submissions.
local function unique_key_holder(key)
  local queue, unscoped = listed_keys.split(key)
  if queue then
    local listed_id, state = listed_keys.find(queue, unscoped)
    if listed_id and not is_finished(state) then return listed_id end
  end
  local id = key ~= "" and not listed_keys.has_no_others[key] and redis.call("GET", KEY.UNIQUE .. key)
  if not id then return nil end
  return load_task(id) and not is_finished(tasks[id]) and id or nil
end
