-- The commands that every task goes through: Submit, Assign, Finish and Release.

-- Submit: creates pending or scheduled tasks. A known ID, an unexpired idempotency key or the unique key of an
-- unfinished task makes a submission a duplicate, which is reported with the existing task's ID. Anything that
-- depends on other tasks is decided only here, so the leader is notified if such a task is pending. A debounced
-- submission may be merged into another task, see edits.lua.
-- command: kind, items (id, lane, sequence, run at, idempotency key, definition,
--          position of its data among the payload arguments (0: in the definition) or else the ID that the leader
--          has matched it with, options as in a state),
--          expiry of the idempotency keys, a transaction's function that completes a new state (optional)
local function submit(entry, command)
  local at_ms, items, until_ms = entry[2], command[2], command[3]
  local resolved_ids = {}
  for i = 1, #items, 8 do
    local id, run_at, key, data = items[i], items[i + 3], items[i + 4], items[i + 6]
    local options = items[i + 7]
    local unpacked = options ~= "" and shared_options[options]
    if unpacked and unpacked[DEBOUNCE] then unpacked = cmsgpack.unpack(options) end -- debouncing changes them
    local unique = unpacked and unpacked[UNIQUE_KEY] or ""
    local relations = unique ~= "" and unpacked[FAMILY] ~= 0 and unpacked[FAMILY]
    local adopts = relations and relations[PLACEMENT] and relations[PLACEMENT][4]
    local repeated = tasks[id] and id or (key ~= "" and task_of_key(key, at_ms))
    local existing = repeated or (type(data) == "string" and (resolved_ids[data] or data))
      or (adopts and children.adopt(entry, relations[PARENT], id, items[i + 2], unique, relations[PLACEMENT][6]))
      or (unique ~= "" and unique_key_holder(unique))
    if not existing and unpacked and unpacked[DEBOUNCE] then
      existing, options = edits.debounce(entry, unpacked, id, items[i + 2], run_at, items[i + 5], data)
    end
    if existing then
      resolved_ids[id] = existing
      local records_key = key ~= "" and not repeated and (unique == "" or entry[ENTRY_VERSION] >= 5)
      if records_key then store_key(key, existing, at_ms, until_ms) end
      if not command[4] then report(entry, OUTCOME.DUPLICATES, { id, existing }) end
    else
      local status = run_at <= at_ms and PENDING or SCHEDULED
      tasks[id] = NEW_STATE {
        STATUS = status, RUN_AT = run_at, SEQUENCE = items[i + 2], LANE = items[i + 1],
        DEFINITION = items[i + 5], OPTIONS = options,
      }
      if unique ~= "" then redis.call("SET", UNIQUE .. unique, id) end
      if command[4] then command[4](tasks[id]) end
      local is_late, is_cancelled
      if unpacked and (unpacked[FAMILY] or 0) ~= 0 then is_late, is_cancelled = children.join(entry, tasks[id]) end
      if is_cancelled then
        local state, family = tasks[id], family_of(tasks[id])
        hold_dependencies(entry, state, options_of(state)[WAITS], family[IS_HOLDING], family[IS_KEEPING])
        terminate(entry, id, CANCELLED)
      elseif is_waiting(tasks[id]) then
        begin_waiting(entry, id)
      else
        mark_changed(entry, id)
        local is_unknown_to_leader = unique ~= "" or is_late or (unpacked and unpacked[DEBOUNCE]) or command[4]
        if is_unknown_to_leader and tasks[id][STATUS] == PENDING then report(entry, OUTCOME.PROMOTED, id) end
      end
      if data > 0 then redis.call("SET", DATA .. id, ARGV[6 + data]) end
      if key ~= "" then store_key(key, id, at_ms, until_ms) end
    end
  end
end

transitions[1], strides[1] = submit, 8

-- Assign: starts pending or due tasks on a node, with the entry's index as their fence. A task in any other
-- state is left unchanged and reported as a contradiction.
-- command: kind, items (id, attempt), node id
local function assign(entry, command)
  local items, at_ms = command[2], entry[2]
  for i = 1, #items, 2 do
    local id, state = items[i], tasks[items[i]]
    local status = state and state[STATUS] or 0
    if status == PENDING or (status == SCHEDULED and state[RUN_AT] <= at_ms and has_due_time(state)) then
      state[STATUS], state[ATTEMPTS], state[WORKER] = RUNNING, items[i + 1], command[3]
      state[FENCE], state[STARTED_AT], state[FINISHED_AT] = entry[1], at_ms, 0
      mark_changed(entry, id)
    else
      report(entry, OUTCOME.CONTRADICTIONS, { id, status })
    end
  end
end

transitions[2], strides[2] = assign, 2

-- Finish: ends running attempts. An item whose fence does not match the running attempt changes nothing and is
-- reported as stale.
-- command: kind, items (id, fence, started at, finished at, next status, value, detail)
--   COMPLETED: value = result, detail = true when the result is large
--   SCHEDULED or DEAD: value = TaskError, detail = {attempt outcome, message, run at, stack}
local function finish(entry, command)
  local items = command[2]
  for i = 1, #items, 7 do
    local id, state = items[i], tasks[items[i]]
    if has_fence(state, items[i + 1]) then
      local finished_at, status, value, detail = items[i + 3], items[i + 4], items[i + 5], items[i + 6]
      state[STARTED_AT], state[STATUS] = items[i + 2], status
      if status == COMPLETED then
        state[FINISHED_AT], state[ERROR] = finished_at, ""
        state[RESULT] = detail and STORED_SEPARATELY or value
        if detail then redis.call("SET", RESULT_OF .. id, value) end
      else
        record_attempt(state, finished_at, detail[1], detail[2], entry[1], detail[4])
        state[ERROR] = value
        if status == DEAD then
          state[FINISHED_AT] = finished_at
        else
          state[RUN_AT] = detail[3]
        end
      end
      mark_changed(entry, id)
      if status ~= SCHEDULED then on_finished(entry, id, state) end
    else
      report(entry, OUTCOME.STALE, id)
    end
  end
end

transitions[3], strides[3] = finish, 7

-- Release: returns running tasks to their original queue position, as pending or, if they must wait, as
-- scheduled. The attempt does not count. An item with another fence changes nothing and is reported as stale.
-- command: kind, items (id, fence, attempt outcome or 0 if a prefetched task never started, reason, run at)
local function release(entry, command)
  local items = command[2]
  for i = 1, #items, 5 do
    local id, reason, run_at, state = items[i], items[i + 2], items[i + 4], tasks[items[i]]
    if has_fence(state, items[i + 1]) then
      if reason == 0 then
        -- The task never started, so restore the fields of its previous attempt, if any.
        local history = state[HISTORY] ~= "" and cmsgpack.unpack(state[HISTORY]) or {}
        state[WORKER], state[FENCE], state[STARTED_AT] = unpack(history[#history] or { 0, "", 0, 0 }, 2, 4)
      else
        record_attempt(state, entry[2], reason, items[i + 3], entry[1])
      end
      state[STATUS], state[ATTEMPTS] = PENDING, math.max(0, state[ATTEMPTS] - 1)
      if run_at > entry[2] then state[STATUS], state[RUN_AT] = SCHEDULED, run_at end
      if reason == ATTEMPT_LOST then state[LOSSES] = state[LOSSES] + 1 end
      if reason == ATTEMPT_LAPSED then state[LAPSES] = state[LAPSES] + 1 end
      mark_changed(entry, id)
    else
      report(entry, OUTCOME.STALE, id)
    end
  end
end

transitions[4], strides[4] = release, 5
