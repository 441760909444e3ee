-- WriteVariables: conditional changes of variables, and notices for watchers. See kept-keys.lua.
-- command: kind, writes {id, queue, revision, {key, revision or -1 for any, …},
--          {task or "", key, value or false, expiry, whether it keeps an earlier expiry, …}, {notice, …}}
local WRITTEN, CONDITION_FAILED, NO_OWNER = 1, 2, 3 -- mesh.v1.VariableOutcome

local function write_variables(entry, _, queue, revision, conditions, changes, notices)
  local at_ms = entry[2]
  for i = 1, #changes, 5 do
    local id = changes[i]
    if id ~= "" then
      if not load_task(id) or queue_of(tasks[id][LANE]) ~= queue then return NO_OWNER end
    end
  end
  for i = 1, #conditions, 2 do
    local found, expected = (variable_of(conditions[i], at_ms) or { 0 })[1], conditions[i + 1]
    if found ~= expected and (expected >= 0 or found == 0) then return CONDITION_FAILED end
  end
  for i = 1, #changes, 5 do
    local id, key, value, until_ms, keeps_expiry = unpack(changes, i, i + 4)
    -- A snapshot may omit a completed task that is unchanged, and a replay would then reject this write.
    if id ~= "" and tasks[id][STATUS] == COMPLETED then touch(entry, id) end
    if value then
      if keeps_expiry then until_ms = select(2, variable_of(key, at_ms)) or until_ms end
      store_key(key, { revision, value }, at_ms, until_ms)
    else
      delete_key(key)
    end
  end
  for _, notice in ipairs(notices) do record_notice(queue, notice) end
  return WRITTEN
end

transitions[96] = function(entry, command)
  for _, write in ipairs(command[2]) do
    report(entry, OUTCOME.VARIABLE_WRITES, { write[1], write_variables(entry, unpack(write)) })
  end
end
