-- Removes finished tasks and all their keys. Idempotency keys remain until their window expires, so that
-- removing a task does not let it run again.
--- @uses backlog-index.lua: order_members, order_prefix
--- @uses before-images.lua: save_data_image, save_images
--- @uses dump-record.lua: dump
--- @uses flush.lua: flush, unindex
--- @uses kept-keys.lua: RESEND_PREFIX, delete_key, store_key, task_of_key
--- @uses keys.lua: KEY, VARIABLE_MARK
--- @uses options.lua: family_of, has_open_children, has_own_indexes, keyed_index, options_of, set_family
--- @uses options.lua: set_options, shared_options
--- @uses state.lua: queue_of
--- @uses variable-index.lua: has_task_variables
--- @uses working-set.lua: add, argument_lists, is_changed, tasks
--- @defines clear_holds, remove_tasks

local MAX_ID_GROUP_BYTES = 16384

-- Keeps the IDs whose submission may still be resent. Retention can remove thousands per second, so IDs from the same
-- 32 ms share a key until it is full. Only the leader reads these keys, because a replay may lack a completed task.
local function remember_ids(ids, at_ms)
  local groups, until_ms = nil, at_ms + LIMIT.RESEND_WINDOW_MS
  for i = 1, #ids do
    local id = ids[i]
    -- A listed task comes from a transaction, whose session recognizes resends.
    if not tasks[id].listing and tasks[id][FINISHED_AT] + LIMIT.RESEND_WINDOW_MS > at_ms then
      groups = groups or argument_lists()
      add(groups[RESEND_PREFIX .. string.sub(id, 1, LIMIT.ID_GROUP_LENGTH)], id)
    end
  end
  if not groups then return end
  for _, key in ipairs(groups) do
    local earlier = task_of_key(key, at_ms) or ""
    if #earlier < MAX_ID_GROUP_BYTES then
      store_key(key, earlier .. table.concat(groups[key], " ") .. " ", at_ms, until_ms)
    else
      for _, id in ipairs(groups[key]) do
        store_key(key .. id, id, at_ms, until_ms)
      end
    end
  end
end

-- Returns whether the task had any. Most queues have only their own, which sort first because their owner is empty.
local function delete_variables(queue, id)
  if has_task_variables[queue] == false then return false end
  local prefix = VARIABLE_MARK .. queue .. VARIABLE_MARK
  if has_task_variables[queue] == nil then
    local after_own, stop = "(" .. prefix .. VARIABLE_MARK .. "\255", "(" .. prefix .. "\255"
    has_task_variables[queue] = redis.call("ZRANGEBYLEX", KEY.VARIABLES, after_own, stop, "LIMIT", 0, 1)[1] ~= nil
    return delete_variables(queue, id)
  end
  prefix = prefix .. id .. VARIABLE_MARK
  local keys = redis.call("ZRANGEBYLEX", KEY.VARIABLES, "[" .. prefix, "(" .. prefix .. "\255")
  for _, key in ipairs(keys) do
    delete_key(key)
  end
  return #keys > 0
end

-- The tasks must be loaded and finished. A restore that replaces a task passes no entry, and has already loaded the
-- task's variables.
local function remove_tasks(ids, entry)
  if entry and entry[ENTRY.VERSION] >= RULE.REMEMBERED_IDS then remember_ids(ids, entry[ENTRY.AT_MS]) end
  for i = 1, #ids do
    local id = ids[i]
    local state = tasks[id]
    local options = shared_options[state[OPTIONS]]
    if has_own_indexes(options) then
      -- Readers of these indexes do not flush, and a task that has the same key may not be in them yet.
      if is_changed[id] then flush() end
      local keyed = keyed_index(options)
      if options[OPTION.DEBOUNCE] then
        redis.call("ZREM", KEY.DEBOUNCING .. options[OPTION.DEBOUNCE][DEBOUNCE.KEY], id)
      end
      if keyed then redis.call("ZREM", keyed, id) end
    end
    local had_variables = entry and delete_variables(queue_of(state[LANE]), id)
    if dump then save_data_image(id, state, had_variables or state.listing) end
    local family = options[OPTION.FAMILY] or 0
    if family ~= 0 and family[FAMILY.PARENT] ~= "" then
      redis.call("ZREM", KEY.CHILDREN_OF .. family[FAMILY.PARENT], id)
    end
    if options[OPTION.DEAD_HEAD] then
      redis.call("ZREM", KEY.DEAD_HEADS, id)
      redis.call("ZREM", KEY.KEY_ORDER, order_members(id, state, order_prefix(state)))
    end
    unindex(id)
  end
  if dump then save_images(ids) end
  -- Transactions remove one task at a time, and listed-ranges.lua reads the indexes for them.
  if not (entry and entry.is_requested) then flush() end
end

-- Makes an outdated copy of a completed task removable. The snapshot or the log determines what needs it now.
local function clear_holds(state)
  local options = options_of(state)
  options[OPTION.AWAITED] = 0
  set_options(state, options)
  local family = family_of(state)
  if not family then return end
  family[FAMILY.UNFINISHED_DEPENDENTS], family[FAMILY.UNCOMPLETED_DEPENDENTS], family[FAMILY.HELD_BY_PARENT], family[FAMILY.TREE] =
    0, 0, 0, nil
  if has_open_children(family) then
    for slot = FAMILY.CHILD_TOTAL, FAMILY.CHILD_CANCELLED do
      family[slot] = 0
    end
  end
  set_family(state, family)
end
