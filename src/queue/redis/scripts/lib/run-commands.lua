-- The commands that every task goes through: Submit, Assign, Finish and Release.
--- @uses attempt-history.lua: record_attempt
--- @uses commands.lua: strides, transitions
--- @uses dependencies.lua: begin_waiting, hold_dependencies, on_finished, terminate
--- @uses edits.lua: edits
--- @uses family.lua: children, owners, rollbacks
--- @uses flush.lua: flush, is_removed
--- @uses holders.lua: unique_key_holder
--- @uses kept-keys.lua: store_key, task_of_key
--- @uses keys.lua: KEY
--- @uses ledger.lua: ledger
--- @uses listed-keys.lua: listed_keys
--- @uses options.lua: family_of, has_due_time, is_waiting, options_of, rollback_phase, shared_options
--- @uses outcome.lua: mark_changed, report
--- @uses state.lua: has_fence
--- @uses working-set.lua: stored_status, tasks

-- Submit: creates pending or scheduled tasks. A known ID, an unexpired idempotency key or the unique key of an
-- unfinished task makes a submission a duplicate, which is reported with the existing task's ID. Anything that
-- depends on other tasks is decided only here, so the leader is notified if such a task is pending. A debounced
-- submission may be merged into another task, see edits.lua. If its key belongs to another owner, it changes
-- nothing, and is reported with an empty ID.
local function submit(entry, command)
  local at_ms, items, until_ms = entry[ENTRY.AT_MS], command[SUBMIT.ITEMS], command[SUBMIT.KEYS_UNTIL_MS]
  local resolved_ids = {}
  for i = 1, #items, SUBMIT_ITEM.LENGTH do
    local id, run_at, key, data =
      items[i + SUBMIT_ITEM.ID],
      items[i + SUBMIT_ITEM.RUN_AT],
      items[i + SUBMIT_ITEM.IDEMPOTENCY_KEY],
      items[i + SUBMIT_ITEM.DATA_POSITION]
    local options = items[i + SUBMIT_ITEM.OPTIONS]
    local unpacked = options ~= "" and shared_options[options]
    if unpacked and unpacked[OPTION.DEBOUNCE] then unpacked = cmsgpack.unpack(options) end -- debouncing changes them
    local unique = unpacked and unpacked[OPTION.UNIQUE_KEY] or ""
    local relations = unique ~= "" and unpacked[OPTION.FAMILY] ~= 0 and unpacked[OPTION.FAMILY]
    local adopts = relations and relations[FAMILY.PLACEMENT] and relations[FAMILY.PLACEMENT][CHILD_PLACEMENT.ADOPTS]
    local repeated = tasks[id] and id or (key ~= "" and task_of_key(key, at_ms))
    local may_match = unpacked and (unique ~= "" or unpacked[OPTION.DEBOUNCE]) and owners.matcher_of(entry, items, i)
    local existing = repeated
      or (type(data) == "string" and owners.matched_id(resolved_ids[data] or data, may_match))
      or (
        adopts
        and children.adopt(
          entry,
          relations[FAMILY.PARENT],
          id,
          items[i + SUBMIT_ITEM.SEQUENCE],
          unique,
          relations[FAMILY.PLACEMENT][CHILD_PLACEMENT.SCOPE],
          may_match
        )
      )
    if not existing and unique ~= "" then
      existing = unique_key_holder(unique)
      if existing and not may_match(tasks[existing]) then existing = "" end
    end
    if not existing and unpacked and unpacked[OPTION.DEBOUNCE] then
      existing, options = edits.debounce(
        entry,
        unpacked,
        id,
        items[i + SUBMIT_ITEM.SEQUENCE],
        run_at,
        items[i + SUBMIT_ITEM.DEFINITION],
        data,
        may_match
      )
    end
    if existing then
      -- If eviction has left little else, the log is replayed as into an empty Redis, and meets what remains.
      if stored_status[id] and not redis.call("ZSCORE", KEY.ALL, id) then ledger.fail(KEY.ALL) end
      resolved_ids[id] = existing
      local records_key = key ~= ""
        and not repeated
        and existing ~= ""
        and (unique == "" or entry[ENTRY.VERSION] >= RULE.KEYS_OF_DUPLICATES)
      if records_key then store_key(key, existing, at_ms, until_ms) end
      if not command[INNER_SUBMIT.ON_CREATED] then
        report(entry, OUTCOME.DUPLICATES, DUPLICATE { ID = id, EXISTING_ID = existing })
      end
    else
      local status = run_at <= at_ms and PENDING or SCHEDULED
      if is_removed[id] then flush() end -- or the flush would delete the keys of the new task
      tasks[id] = NEW_STATE {
        STATUS = status,
        RUN_AT = run_at,
        SEQUENCE = items[i + SUBMIT_ITEM.SEQUENCE],
        LANE = items[i + SUBMIT_ITEM.LANE],
        DEFINITION = items[i + SUBMIT_ITEM.DEFINITION],
        OPTIONS = options,
      }
      if command[INNER_SUBMIT.ON_CREATED] then command[INNER_SUBMIT.ON_CREATED](tasks[id]) end
      if unique ~= "" and not listed_keys.key_of(tasks[id]) then
        redis.call("SET", KEY.UNIQUE .. unique, id)
        listed_keys.has_no_others[unique] = false
      end
      local is_late, is_cancelled
      if unpacked and (unpacked[OPTION.FAMILY] or 0) ~= 0 then
        is_late, is_cancelled = children.join(entry, tasks[id])
      end
      if is_cancelled then
        local state, family = tasks[id], family_of(tasks[id])
        hold_dependencies(
          entry,
          state,
          options_of(state)[OPTION.WAITS],
          family[FAMILY.IS_HOLDING],
          family[FAMILY.IS_KEEPING]
        )
        terminate(entry, id, CANCELLED)
      elseif is_waiting(tasks[id]) then
        begin_waiting(entry, id)
      else
        mark_changed(entry, id)
        -- A transaction reports its own tasks, unless the leader has predicted them.
        local is_unknown_to_leader = not command[INNER_SUBMIT.ON_CREATED]
          and (unique ~= "" or is_late or (unpacked and unpacked[OPTION.DEBOUNCE]))
        if is_unknown_to_leader and tasks[id][STATUS] == PENDING then report(entry, OUTCOME.PROMOTED, id) end
      end
      if data > 0 then redis.call("SET", KEY.DATA .. id, ARGV[6 + data]) end
      if key ~= "" then store_key(key, id, at_ms, until_ms) end
    end
  end
end

transitions[COMMAND_KIND.SUBMIT], strides[COMMAND_KIND.SUBMIT] = submit, SUBMIT_ITEM.LENGTH

-- Assign: starts pending or due tasks on a node, with the entry's index as their fence. A task in any other
-- state is left unchanged and reported as a contradiction.
local function assign(entry, command)
  local items, at_ms = command[ASSIGN.ITEMS], entry[ENTRY.AT_MS]
  for i = 1, #items, ASSIGN_ITEM.LENGTH do
    local id, state = items[i + ASSIGN_ITEM.ID], tasks[items[i + ASSIGN_ITEM.ID]]
    local status = state and state[STATUS] or 0
    if status == PENDING or (status == SCHEDULED and state[RUN_AT] <= at_ms and has_due_time(state)) then
      state[STATUS], state[ATTEMPTS], state[WORKER] = RUNNING, items[i + ASSIGN_ITEM.ATTEMPT], command[ASSIGN.NODE_ID]
      state[FENCE], state[STARTED_AT], state[FINISHED_AT] = entry[ENTRY.INDEX], at_ms, 0
      mark_changed(entry, id)
    else
      report(entry, OUTCOME.CONTRADICTIONS, TASK_RESULT { ID = id, STATUS = status })
    end
  end
end

transitions[COMMAND_KIND.ASSIGN], strides[COMMAND_KIND.ASSIGN] = assign, ASSIGN_ITEM.LENGTH

-- Finish: ends running attempts. An item whose fence does not match the running attempt changes nothing and is
-- reported as stale.
local function finish(entry, command)
  local items = command[COMMAND.ITEMS]
  for i = 1, #items, FINISH_ITEM.LENGTH do
    local id, state = items[i + FINISH_ITEM.ID], tasks[items[i + FINISH_ITEM.ID]]
    if has_fence(state, items[i + FINISH_ITEM.FENCE]) then
      local finished_at, status, value, detail =
        items[i + FINISH_ITEM.FINISHED_AT],
        items[i + FINISH_ITEM.STATUS],
        items[i + FINISH_ITEM.VALUE],
        items[i + FINISH_ITEM.DETAIL]
      local phase = state[OPTIONS] ~= "" and rollback_phase(state)
      if phase == ROLLBACK_PHASE.ACTIVE and status == COMPLETED then
        status, value, detail = rollbacks.incomplete_ending()
      end
      state[STARTED_AT], state[STATUS] = items[i + FINISH_ITEM.STARTED_AT], status
      if status == COMPLETED then
        state[FINISHED_AT], state[ERROR] = finished_at, ""
        state[RESULT] = detail and STORED_SEPARATELY or value
        if detail then redis.call("SET", KEY.RESULT_OF .. id, value) end
      else
        record_attempt(
          state,
          finished_at,
          detail[FAILURE.OUTCOME],
          detail[FAILURE.MESSAGE],
          entry[ENTRY.INDEX],
          detail[FAILURE.STACK]
        )
        state[ERROR] = value
        if status == DEAD then
          state[FINISHED_AT] = finished_at
        else
          state[RUN_AT] = detail[FAILURE.RUN_AT]
          if detail[FAILURE.RESETS_ATTEMPTS] then state[ATTEMPTS] = 1 end
        end
      end
      if phase == ROLLBACK_PHASE.DECLARED and status == DEAD and not detail[FAILURE.SKIPS_ROLLBACK] then
        rollbacks.begin(entry, id, DEAD)
      else
        mark_changed(entry, id)
        if status ~= SCHEDULED then on_finished(entry, id, state) end
      end
    else
      report(entry, OUTCOME.STALE, id)
    end
  end
end

transitions[COMMAND_KIND.FINISH], strides[COMMAND_KIND.FINISH] = finish, FINISH_ITEM.LENGTH

-- Release: returns running tasks to their original queue position, as pending or, if they must wait, as
-- scheduled. The attempt does not count. An item with another fence changes nothing and is reported as stale.
local function release(entry, command)
  local items = command[COMMAND.ITEMS]
  for i = 1, #items, RELEASE_ITEM.LENGTH do
    local id, reason, run_at, state =
      items[i + RELEASE_ITEM.ID],
      items[i + RELEASE_ITEM.OUTCOME],
      items[i + RELEASE_ITEM.RUN_AT],
      tasks[items[i + RELEASE_ITEM.ID]]
    if has_fence(state, items[i + RELEASE_ITEM.FENCE]) then
      if reason == 0 then
        -- The task never started, so restore the fields of its previous attempt, if any.
        local history = state[HISTORY] ~= "" and cmsgpack.unpack(state[HISTORY]) or {}
        state[WORKER], state[FENCE], state[STARTED_AT] = unpack(
          history[#history] or ATTEMPT { NUMBER = 0, WORKER = "", FENCE = 0, STARTED_AT = 0 },
          ATTEMPT.WORKER,
          ATTEMPT.STARTED_AT
        )
      else
        record_attempt(state, entry[ENTRY.AT_MS], reason, items[i + RELEASE_ITEM.CAUSE], entry[ENTRY.INDEX])
      end
      state[STATUS], state[ATTEMPTS] = PENDING, math.max(0, state[ATTEMPTS] - 1)
      if run_at > entry[ENTRY.AT_MS] then
        state[STATUS], state[RUN_AT] = SCHEDULED, run_at
      end
      if reason == ATTEMPT_OUTCOME.LOST then state[LOSSES] = state[LOSSES] + 1 end
      if reason == ATTEMPT_OUTCOME.LAPSED then state[LAPSES] = state[LAPSES] + 1 end
      mark_changed(entry, id)
      -- The leader knows only the place that the task had when it started.
      if state.listing then report(entry, OUTCOME.PROMOTED, id) end
    else
      report(entry, OUTCOME.STALE, id)
    end
  end
end

transitions[COMMAND_KIND.RELEASE], strides[COMMAND_KIND.RELEASE] = release, RELEASE_ITEM.LENGTH
