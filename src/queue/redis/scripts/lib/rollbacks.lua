-- A task whose steps have undos runs once more before it becomes dead or cancelled. Its ROLLBACK option tracks
-- that for the mesh, and markers among its steps tell its worker. The two always change together.
--- @uses family.lua: rollbacks
--- @uses options.lua: options_of, remove_from_wait_indexes, rollback_phase, set_options
--- @uses outcome.lua: resume
--- @uses steps.lua: steps
--- @uses working-set.lua: tasks, touch

local function set_rollback(state, options, rollback)
  options[OPTION.FAMILY] = options[OPTION.FAMILY] or 0
  options[OPTION.DEBOUNCE] = options[OPTION.DEBOUNCE] or false
  options[OPTION.RETENTION] = options[OPTION.RETENTION] or false
  options[OPTION.ROLLBACK] = rollback
  set_options(state, options)
end

-- Records whether the task has undos, and forgets any earlier rollback.
function rollbacks.declare(entry, id, has_undos)
  set_rollback(tasks[id], options_of(tasks[id]), has_undos and ROLLBACK { PHASE = ROLLBACK_PHASE.DECLARED })
  touch(entry, id)
end

-- Makes a task pending instead of giving it `status`.
function rollbacks.begin(entry, id, status)
  local state = tasks[id]
  local options = options_of(state)
  remove_from_wait_indexes(id, options)
  options[OPTION.DEADLINE], options[OPTION.WAITS] = 0, {}
  local rollback = ROLLBACK {
    PHASE = ROLLBACK_PHASE.ACTIVE,
    INDEX = entry[ENTRY.INDEX],
    STATUS = status,
    ATTEMPTS = state[ATTEMPTS],
    ERROR = state[ERROR],
  }
  set_rollback(state, options, rollback)
  state[ATTEMPTS], state[LOSSES], state[LAPSES], state[FINISHED_AT] = 0, 0, 0, 0
  -- The rollback must stop the invoked children, which a stored task may name only in its suspension.
  if state.suspension and entry[ENTRY.VERSION] >= RULE.INVOKED_BY_SUSPENSION then
    for _, event in ipairs(state.suspension[SUSPENSION.FOR_EVENTS]) do
      local child_id = string.match(event, "^taskmesh:child:(.+)")
      if child_id then steps.append_marker(entry, id, "invoked", child_id) end
    end
  end
  steps.append_marker(entry, id, "rollback")
  resume(entry, id)
end

-- Restores what the rollback replaced, and returns the status that the task must now get.
function rollbacks.finish(entry, id)
  local state = tasks[id]
  local options = options_of(state)
  --- @unpacks ROLLBACK
  local _, index, status, attempts, error = unpack(options[OPTION.ROLLBACK])
  set_rollback(state, options, ROLLBACK { PHASE = ROLLBACK_PHASE.FINISHED, INDEX = index, STATUS = status })
  state[ATTEMPTS], state[ERROR] = attempts, error
  steps.append_marker(entry, id, "rolled-back")
  return status
end

-- The STATUS, VALUE and DETAIL that replace those of a FINISH_ITEM that would complete a task during its rollback.
function rollbacks.incomplete_ending()
  local name, message = "UndoFailedError", "the handler returned without running the undos"
  return DEAD,
    "\10" .. string.char(#message) .. message .. "\18" .. string.char(#name) .. name, -- a TaskError
    FAILURE { OUTCOME = ATTEMPT_OUTCOME.FAILED, MESSAGE = message }
end

-- Call it before the records from a position on are discarded. Returns the position of a marker that must stay,
-- if a finished rollback would look active without it.
function rollbacks.rewind(entry, id, from)
  if not rollback_phase(tasks[id]) then return nil end
  local has_undos, is_active, closing_position = false, false, nil
  for at = 1, steps.count(id) do
    if at >= from and not is_active then break end
    local kind = steps.marker_kind(steps.record_at(id, at))
    if kind == "rolled-back" then
      is_active, closing_position = false, at
    elseif at < from then
      has_undos, is_active = has_undos or kind == "undoable", is_active or kind == "rollback"
    end
  end
  if not is_active then rollbacks.declare(entry, id, has_undos) end
  return closing_position
end
