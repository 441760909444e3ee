-- Removes finished tasks and all their keys. Idempotency keys remain until their window expires, so that
-- removing a task does not let it run again.
--- @uses before-images.lua: save_data_image, save_images
--- @uses counts.lua: count_transition, write_counts
--- @uses dump-record.lua: dump
--- @uses flush.lua: flush, unindex_finished
--- @uses kept-keys.lua: RESEND_PREFIX, delete_key, store_key, task_of_key
--- @uses keys.lua: KEY, VARIABLE_MARK
--- @uses options.lua: family_of, has_open_children, keyed_index, options_of, set_family, set_options, shared_options
--- @uses state.lua: STATUS_INDEX, queue_of
--- @uses working-set.lua: add, argument_lists, call_in_chunks, stored_status, tasks
--- @defines clear_holds, remove_tasks

local MAX_ID_GROUP_BYTES = 16384

-- Keeps the IDs whose submission may still be resent. Retention can remove thousands per second, so IDs from the same
-- 32 ms share a key until it is full. Only the leader reads these keys, because a replay may lack a completed task.
local function remember_ids(ids, at_ms)
  local groups, until_ms = argument_lists(), at_ms + LIMIT.RESEND_WINDOW_MS
  for _, id in ipairs(ids) do
    -- A listed task comes from a transaction, whose session recognizes resends.
    if tasks[id][FINISHED_AT] + LIMIT.RESEND_WINDOW_MS > at_ms and not tasks[id].listing then
      add(groups.of(RESEND_PREFIX .. string.sub(id, 1, LIMIT.ID_GROUP_LENGTH)), id)
    end
  end
  for _, key in ipairs(groups.keys) do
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

-- The tasks must be loaded and finished. A restore that replaces a task passes no entry, and has already loaded the
-- task's variables.
local function remove_tasks(ids, entry)
  if entry and entry[ENTRY.VERSION] >= 5 then remember_ids(ids, entry[ENTRY.AT_MS]) end
  flush() -- so that the indexes reflect the batch so far
  local key_prefixes = TASK_KEY_PREFIXES
  local removes_variables = entry and redis.call("EXISTS", KEY.VARIABLES) == 1
  local has_notices = redis.call("EXISTS", KEY.NOTICED) == 1
  local task_keys, removes = { n = 0 }, argument_lists()
  for _, id in ipairs(ids) do
    local status = stored_status[id]
    local variables = {}
    if removes_variables then
      local prefix = VARIABLE_MARK .. queue_of(tasks[id][LANE]) .. VARIABLE_MARK .. id .. VARIABLE_MARK
      variables = redis.call("ZRANGEBYLEX", KEY.VARIABLES, "[" .. prefix, "(" .. prefix .. "\255")
      for _, key in ipairs(variables) do
        delete_key(key)
      end
    end
    if dump then save_data_image(id, tasks[id], #variables > 0 or tasks[id].listing) end
    for _, prefix in ipairs(key_prefixes) do
      add(task_keys, prefix .. id)
    end
    count_transition(tasks[id], status)
    add(removes.of(KEY.ALL), id)
    if has_notices then add(removes.of(KEY.NOTICED), id) end
    add(removes.of(STATUS_INDEX[status]), id)
    unindex_finished(removes, id, tasks[id], status)
    local options = shared_options[tasks[id][OPTIONS]]
    local keyed = keyed_index(options)
    if options[OPTION.DEBOUNCE] then add(removes.of(KEY.DEBOUNCING .. options[OPTION.DEBOUNCE][DEBOUNCE.KEY]), id) end
    if keyed then add(removes.of(keyed), id) end
    if tasks[id].listing then
      add(removes.of(KEY.LISTED), tasks[id].indexed_member, tasks[id].indexed_blocker)
      add(removes.of(KEY.HELD), id) -- only a listed task can be deleted while it is held
    end
    local family = family_of(tasks[id])
    if family and family[FAMILY.PARENT] ~= "" then add(removes.of(KEY.CHILDREN_OF .. family[FAMILY.PARENT]), id) end
    tasks[id], stored_status[id] = false, nil
  end
  if dump then save_images(ids) end
  call_in_chunks("UNLINK", nil, task_keys)
  for _, key in ipairs(removes.keys) do
    call_in_chunks("ZREM", key, removes[key])
  end
  write_counts()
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
