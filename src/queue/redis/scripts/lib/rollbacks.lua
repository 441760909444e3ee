-- A task whose steps have undos runs once more before it becomes dead or cancelled. Its ROLLBACK option tracks
-- that for the mesh, and facts in its journal tell its worker. The two always change together.
--- @uses family.lua: children, old_steps, rollbacks
--- @uses holders.lua: retaining_parent
--- @uses options.lua: family_of, is_finished, options_of, remove_from_wait_indexes, set_option, set_options
--- @uses outcome.lua: resume
--- @uses steps.lua: steps
--- @uses working-set.lua: tasks, touch

-- Records whether the task has undos, and forgets any earlier rollback.
function rollbacks.declare(entry, id, has_undos)
  set_option(tasks[id], OPTION.ROLLBACK, has_undos and ROLLBACK { PHASE = ROLLBACK_PHASE.DECLARED })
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
  set_options(state, options)
  set_option(state, OPTION.ROLLBACK, rollback)
  children.request_sweep(entry, id)
  state[ATTEMPTS], state[LOSSES], state[LAPSES], state[FINISHED_AT] = 0, 0, 0, 0
  if steps.has_facts(id) then
    steps.append_fact(entry, id, FACT_TYPE.ROLLBACK_STARTED)
  else
    old_steps.begin_rollback(entry, id)
  end
  resume(entry, id)
end

-- Restores what the rollback replaced, and returns the status that the task must now get. A rollback that a final
-- step has prevented leaves no trace in the task.
function rollbacks.finish(entry, id, is_final)
  local state = tasks[id]
  --- @unpacks ROLLBACK
  local _, index, status, attempts, error = unpack(options_of(state)[OPTION.ROLLBACK])
  local finished = ROLLBACK { PHASE = ROLLBACK_PHASE.FINISHED, INDEX = index, STATUS = status }
  set_option(state, OPTION.ROLLBACK, is_final and ROLLBACK { PHASE = ROLLBACK_PHASE.DECLARED } or finished)
  state[ATTEMPTS], state[ERROR] = attempts, error
  if steps.has_facts(id) then
    steps.append_fact(entry, id, FACT_TYPE.ROLLBACK_FINISHED)
  else
    old_steps.append_marker(entry, id, "rolled-back")
  end
  -- A parent that was retried during this rollback could not continue the task then.
  local family = status == CANCELLED and family_of(state)
  local parent = family and retaining_parent(family)
  if parent and not is_finished(parent) then children.request_sweep(entry, family[FAMILY.PARENT]) end
  return status
end

-- The STATUS, VALUE and DETAIL that replace those of a FINISH_ITEM that would complete a task during its rollback.
function rollbacks.incomplete_ending()
  local name, message = "UndoFailedError", "the handler returned without running the undos"
  return DEAD,
    "\10" .. string.char(#message) .. message .. "\18" .. string.char(#name) .. name, -- a TaskError
    FAILURE { OUTCOME = ATTEMPT_OUTCOME.FAILED, MESSAGE = message }
end
