-- The commands that clients request: Cancel, Retry, Edit and Drop, and Operate, which makes them idempotent.
-- The first four return the IDs that they have changed, and the REJECTION of the first task that they have not.
--- @uses attempt-history.lua: record_attempt
--- @uses commands.lua: strides, transitions
--- @uses dependencies.lua: dependencies_of, hold_dependencies, mark_awaited, terminate
--- @uses edits.lua: edits
--- @uses family.lua: children, descendants, old_steps, rollbacks
--- @uses flush.lua: flush
--- @uses holders.lua: retaining_parent
--- @uses kept-keys.lua: store_key
--- @uses keys.lua: KEY
--- @uses options.lua: add_to_wait_indexes, family_of, is_awaited, is_finished, is_needed, options_of, set_family
--- @uses options.lua: is_dead_head, rollback_phase, set_option, set_options
--- @uses outcome.lua: mark_changed, report
--- @uses relatives.lua: release_relatives
--- @uses removal.lua: remove_tasks
--- @uses revival.lua: key_conflict, key_holder, revive
--- @uses state.lua: pack_state
--- @uses steps.lua: steps
--- @uses working-set.lua: load, tasks, touch

-- Records that a cancellation of `root` and its descendants has reached this task. If `root` is "", the task
-- joins its parent's cancellation, if any, and is otherwise the root itself.
local function mark_cancellation_root(entry, id, state, root)
  local family = family_of(state, true)
  if family[FAMILY.CANCELLED_BY] ~= 0 then return end
  if root == "" then
    local parent = retaining_parent(family)
    local parent_root = parent and family_of(parent, true)[FAMILY.CANCELLED_BY] or 0
    root = parent_root ~= 0 and parent_root or id
  end
  family[FAMILY.CANCELLED_BY], family[FAMILY.BY_ANCESTOR] = root, (id == root or is_finished(state)) and 0 or 1
  set_family(state, family)
  touch(entry, id)
end

-- Such a dead task has stopped, which a cancellation must not hide.
local function owes_undos(state)
  return (rollback_phase(state) or ROLLBACK_PHASE.FINISHED) ~= ROLLBACK_PHASE.FINISHED
end

-- Cancel: cancels unfinished tasks, except those that are rolling back. Reports a TASK_RESULT for each.
-- The optional argument is the task that is being cancelled with its descendants, or "" if each item is.
-- True is like "", but skips all undos. It can also be a CANCEL_CAUSE. Without it, a dead task that holds its ordered
-- key is cancelled too, because one that a relative needs cannot be dropped.
-- Its third return value is the number of rollbacks that it has started, or nil.
local function cancel(entry, command)
  local changed, rejection, rollback_count = {}, nil, nil
  local argument = command[CLIENT_COMMAND.ARGUMENT]
  local skips_undos, has_parent_failed = argument == true, argument == CANCEL_CAUSE.PARENT_FAILED
  for _, id in ipairs(command[CLIENT_COMMAND.ITEMS]) do
    local state = tasks[id]
    local status = state and state[STATUS] or 0
    if argument and not has_parent_failed and state and status ~= COMPLETED then
      mark_cancellation_root(entry, id, state, skips_undos and "" or argument)
    end
    local is_open = state and not is_finished(state)
    if is_open and not skips_undos and rollback_phase(state) == ROLLBACK_PHASE.ACTIVE then
      rejection = rejection or REJECTION.ROLLING_BACK
      report(entry, OUTCOME.PROMOTED, id) -- the leader has evicted it from memory
    elseif is_open then
      if status == RUNNING then
        record_attempt(state, entry[ENTRY.AT_MS], ATTEMPT_OUTCOME.CANCELLED, "", entry[ENTRY.INDEX])
      end
      if has_parent_failed then children.blame_parent(state) end
      terminate(entry, id, CANCELLED, skips_undos)
      if not is_finished(state) then rollback_count = (rollback_count or 0) + 1 end
      changed[#changed + 1] = id
    elseif state and not argument and is_dead_head(state) and not owes_undos(state) then
      local family = family_of(state)
      if family then children.count(entry, id, family, DEAD, -1) end
      set_option(state, OPTION.DEAD_HEAD, DEAD_HEAD.RELEASED)
      terminate(entry, id, CANCELLED)
      changed[#changed + 1] = id
    else
      rejection = rejection or (state and REJECTION.FINISHED or REJECTION.NO_TASK)
    end
    report(entry, OUTCOME.CANCELLED, TASK_RESULT { ID = id, STATUS = status })
  end
  return changed, rejection, rollback_count
end

transitions[COMMAND_KIND.CANCEL], strides[COMMAND_KIND.CANCEL] = cancel, ITEM.LENGTH

-- A task that needs its dependencies to complete also waits for failed ones, which may be retried next.
local function wait_for_dependencies(entry, id, state)
  local ids, cancels = dependencies_of(state)
  if #ids == 0 or rollback_phase(state) == ROLLBACK_PHASE.ACTIVE then return end
  local family, waits = family_of(state, true), {}
  family[FAMILY.IS_HOLDING] = 1
  set_family(state, family)
  for _, awaited in ipairs(hold_dependencies(entry, state, ids, 1, 0)) do
    local is_open = not is_finished(tasks[awaited])
    if is_open then mark_awaited(entry, awaited) end
    if is_open or (cancels == 1 and tasks[awaited][STATUS] ~= COMPLETED) then waits[#waits + 1] = awaited end
  end
  local options = options_of(state)
  options[OPTION.CANCEL_ON_FAILURE], options[OPTION.WAITS] = cancels, waits
  set_options(state, options)
  add_to_wait_indexes(id, state, options) -- flush does not if the same batch ended the task
  if #waits > 0 then state[STATUS] = SCHEDULED end
end

-- Adds the children that were cancelled on arrival after the leader had looked for descendants.
local function with_late_children(requested_ids, from)
  flush()
  local ids = { unpack(requested_ids) }
  for _, id in ipairs(ids) do
    local family = tasks[id] and family_of(tasks[id])
    if family and family[FAMILY.CANCELLED_BY] ~= 0 and family[FAMILY.CHILD_TOTAL] > 0 then
      local late = redis.call("ZRANGEBYSCORE", KEY.CHILDREN_OF .. id, from, "+inf")
      load(late)
      for _, child in ipairs(late) do
        local child_family = family_of(tasks[child])
        if child_family[FAMILY.BY_ANCESTOR] == 1 and child_family[FAMILY.PARENT_SEQUENCE] == tasks[id][SEQUENCE] then
          ids[#ids + 1] = child
        end
      end
    end
  end
  return ids
end

local function append_retry_fact(entry, id, fact, value)
  steps.append_fact(entry, id, fact[FACT_WRITE.BYTES], value)
  if fact[FACT_WRITE.DECLARES_ROLLBACK] and not rollback_phase(tasks[id]) then rollbacks.declare(entry, id, true) end
end

-- Retry: returns dead or cancelled tasks to their original queue position, with no attempts and no deadline.
-- It skips a task if an unfinished one has its unique or debounce key. Reports a TASK_RESULT for each.
-- The argument is a RETRY_FLAGS record.
local function retry(entry, command)
  --- @unpacks RETRY_FLAGS
  local only_dead, awaits_dependencies, keeps_delays, unread_from, dead_descendants, ancestors =
    unpack(command[CLIENT_COMMAND.ARGUMENT])
  local flags = command[CLIENT_COMMAND.ARGUMENT]
  local ids = unread_from and with_late_children(command[CLIENT_COMMAND.ITEMS], unread_from)
    or { unpack(command[CLIENT_COMMAND.ITEMS]) }
  local own_count = #ids
  for _, relatives in ipairs({ dead_descendants or {}, ancestors }) do
    load(relatives)
    for _, id in ipairs(relatives) do
      ids[#ids + 1] = id
    end
  end
  local changed, previous_status, is_retried, rejection = {}, {}, {}, nil
  for i, id in ipairs(ids) do
    local state = tasks[id]
    previous_status[i] = state and state[STATUS] or 0
    local is_retryable = previous_status[i] == DEAD or (previous_status[i] == CANCELLED and not only_dead)
    if i > own_count then is_retryable = previous_status[i] == DEAD and #changed > 0 end
    local run_at = is_retryable and state[RUN_AT]
    local keeps_delay = is_retryable
      and run_at > entry[ENTRY.AT_MS]
      and state[HISTORY] == ""
      and (
        entry[ENTRY.VERSION] >= RULE.KEPT_DELAYS
        or ((keeps_delays or i > #command[CLIENT_COMMAND.ITEMS]) and family_of(state, true)[FAMILY.BY_ANCESTOR] == 1)
      )
    local step = i <= own_count and flags[RETRY_FLAGS.STEP]
    local has_journal = is_retryable and (steps.has_facts(id) or (i <= own_count and flags[RETRY_FLAGS.IS_RESOLUTION]))
    local cut = step and not has_journal and old_steps.first_position(entry, id, step, flags[RETRY_FLAGS.DIGEST])
    local reason = (not state and REJECTION.NO_TASK)
      or (not is_retryable and REJECTION.NOT_FAILED)
      or key_conflict(state, step)
      or (step and not has_journal and not cut and REJECTION.UNKNOWN_STEP)
    if reason then
      rejection = rejection or reason
    else
      if cut then old_steps.discard(entry, id, cut) end
      revive(entry, id, state)
      if not has_journal then
        old_steps.mark_retry(entry, id, dead_descendants and i <= #ids - #ancestors)
      elseif i <= own_count then
        append_retry_fact(entry, id, flags[RETRY_FLAGS.FACT], flags[RETRY_FLAGS.VALUE])
      else
        steps.append_fact(entry, id, FACT_TYPE.RETRIED)
      end
      if keeps_delay then
        state[STATUS], state[RUN_AT] = SCHEDULED, run_at
        report(entry, OUTCOME.WAKE_TIMES, run_at)
      end
      changed[#changed + 1], is_retried[i] = id, true
    end
  end
  -- A second pass, so that the order of the ids does not matter.
  for i, id in ipairs(ids) do
    if is_retried[i] then
      if awaits_dependencies then wait_for_dependencies(entry, id, tasks[id]) end
      descendants.update(entry, id)
      mark_changed(entry, id)
      report(entry, OUTCOME.PROMOTED, id) -- with its state after the whole entry, which may change it again
    end
    report(
      entry,
      OUTCOME.RETRIED,
      TASK_RESULT { ID = id, STATUS = previous_status[i], STATE = is_retried[i] and pack_state(tasks[id]) or "" }
    )
  end
  return changed, rejection
end

transitions[COMMAND_KIND.RETRY], strides[COMMAND_KIND.RETRY] = retry, ITEM.LENGTH

-- Edit: see edits.lua. The argument is an EDIT_VALUES record.
transitions[COMMAND_KIND.EDIT] = function(entry, command)
  local id = command[CLIENT_COMMAND.ITEMS][1 + ITEM.ID]
  local rejection = edits.edit(entry, id, unpack(command[CLIENT_COMMAND.ARGUMENT]))
  return rejection and {} or { id }, rejection
end

-- Drop: removes dead tasks, or optionally any finished ones. It skips needed tasks, and tasks whose dependents
-- have not been updated yet, because a snapshot needs the task to update them.
-- The optional argument is whether completed and cancelled tasks are removed too.
local function drop(entry, command)
  local removed, seen, rejection = {}, {}, nil
  for _, id in ipairs(command[CLIENT_COMMAND.ITEMS]) do
    local state = tasks[id]
    local is_selected = state and (state[STATUS] == DEAD or (command[CLIENT_COMMAND.ARGUMENT] and is_finished(state)))
    if not is_selected then
      rejection = rejection or (state and REJECTION.NOT_DELETABLE or REJECTION.NO_TASK)
    elseif is_awaited(state) or is_needed(state) then
      rejection = rejection or REJECTION.STILL_NEEDED
    elseif not seen[id] then
      seen[id] = true
      if state[STATUS] ~= COMPLETED then release_relatives(entry, id, state) end
      removed[#removed + 1] = id
    end
  end
  if #removed > 0 then remove_tasks(removed, entry) end
  return removed, rejection
end

transitions[COMMAND_KIND.DROP], strides[COMMAND_KIND.DROP] = drop, ITEM.LENGTH

local function outcome_of(ids, changed, status)
  local id = ids[1]
  local state = #ids == 1 and tasks[id]
  if not state then return RESPONSE { CHANGED_IDS = changed, STATUS = status, STATE = "", KEY_HOLDER = "" } end
  if #changed > 0 then
    return RESPONSE { CHANGED_IDS = changed, STATUS = status, STATE = pack_state(state), KEY_HOLDER = "" }
  end
  return RESPONSE { CHANGED_IDS = changed, STATUS = status, STATE = "", KEY_HOLDER = key_holder(state) or "" }
end

-- Operate: a client operation. It takes effect only if it is new and has not expired. Its outcome is stored
-- until it expires, so a repeated call gets the same response. A repeat with a later expiry extends that time.
-- operation-table.ts implements the same rules for the nodes.
local function operate(entry, command)
  local ids, key, expires_at_ms, at_ms =
    command[OPERATE.ITEMS], command[OPERATE.KEY], command[OPERATE.EXPIRES_AT_MS], entry[ENTRY.AT_MS]
  local stored = redis.call("GET", KEY.IDEMPOTENT .. key)
  if stored then
    local until_ms, outcome = cmsgpack.unpack(stored)
    if until_ms > at_ms then
      if expires_at_ms > until_ms then store_key(key, outcome, at_ms, expires_at_ms) end
      return
    end
  end
  if expires_at_ms <= at_ms then return end
  local first = ids[1] and tasks[ids[1]]
  local status = first and first[STATUS] or 0
  local changed, rejection, rollback_count = transitions[command[OPERATE.INNER_KIND]](
    entry,
    CLIENT_COMMAND { KIND = command[OPERATE.INNER_KIND], ITEMS = ids, ARGUMENT = command[OPERATE.ARGUMENT] }
  )
  local response = outcome_of(ids, changed, status)
  if entry[ENTRY.VERSION] >= RULE.REJECTION_REASONS and #ids == 1 and #changed == 0 then
    response[RESPONSE.REJECTION] = rejection
  end
  if rollback_count then
    response[RESPONSE.REJECTION], response[RESPONSE.ROLLBACKS] = false, rollback_count
  end
  store_key(key, cmsgpack.pack(response), at_ms, expires_at_ms)
end

transitions[COMMAND_KIND.OPERATE], strides[COMMAND_KIND.OPERATE] = operate, ITEM.LENGTH
