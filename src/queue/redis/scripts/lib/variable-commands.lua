-- WriteVariables: conditional changes of variables, and notices for watchers. See kept-keys.lua.
--- @uses commands.lua: transitions
--- @uses events.lua: record_notice
--- @uses kept-keys.lua: delete_key, store_key, variable_of
--- @uses outcome.lua: report
--- @uses state.lua: queue_of
--- @uses working-set.lua: load_task, tasks, touch

--- @unpacks VARIABLE_WRITE
local function write_variables(entry, _, queue, revision, conditions, changes, notices)
  local at_ms = entry[ENTRY.AT_MS]
  for i = 1, #changes, WRITE_CHANGE.LENGTH do
    local id = changes[i + WRITE_CHANGE.ID]
    if id ~= "" then
      if not load_task(id) or queue_of(tasks[id][LANE]) ~= queue then return VARIABLE_OUTCOME.NO_TASK end
    end
  end
  for i = 1, #conditions, WRITE_CONDITION.LENGTH do
    local found, expected =
      (variable_of(conditions[i + WRITE_CONDITION.KEY], at_ms) or VARIABLE { REVISION = 0 })[VARIABLE.REVISION],
      conditions[i + WRITE_CONDITION.REVISION]
    if found ~= expected and (expected >= 0 or found == 0) then return VARIABLE_OUTCOME.CONDITION_FAILED end
  end
  for i = 1, #changes, WRITE_CHANGE.LENGTH do
    --- @unpacks WRITE_CHANGE
    local id, key, value, until_ms, keeps_expiry = unpack(changes, i, i + (WRITE_CHANGE.LENGTH - 1))
    -- A snapshot may omit a completed task that is unchanged, and a replay would then reject this write.
    if id ~= "" and tasks[id][STATUS] == COMPLETED then touch(entry, id) end
    if value then
      if keeps_expiry then until_ms = select(2, variable_of(key, at_ms)) or until_ms end
      store_key(key, VARIABLE { REVISION = revision, TEXT = value }, at_ms, until_ms)
    else
      delete_key(key)
    end
  end
  for _, notice in ipairs(notices) do
    record_notice(queue, notice)
  end
  return VARIABLE_OUTCOME.WRITTEN
end

transitions[COMMAND_KIND.WRITE_VARIABLES] = function(entry, command)
  for _, write in ipairs(command[COMMAND.ITEMS]) do
    report(
      entry,
      OUTCOME.VARIABLE_WRITES,
      WRITE_RESULT { ID = write[VARIABLE_WRITE.ID], OUTCOME = write_variables(entry, unpack(write)) }
    )
  end
end
