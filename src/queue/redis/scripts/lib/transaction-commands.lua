-- Transact: the transactions of one call. transaction.proto defines their meaning, and records/layouts.ts their
-- layout. Redis cannot undo a write, so everything that can fail a transaction is checked first, and no change fails.
--- @uses backlog-index.lua: order_prefix
--- @uses commands.lua: transitions
--- @uses dependencies.lua: terminate
--- @uses edits.lua: edits
--- @uses events.lua: record_notice, type_of
--- @uses family.lua: parentage
--- @uses flush.lua: flush
--- @uses kept-keys.lua: MAX_REPORTED_REVISIONS, delete_key, revision_of_entry, store_key, task_of_key, variable_of
--- @uses keys.lua: KEY
--- @uses listed-keys.lua: listed_keys
--- @uses listed-ranges.lua: ranges
--- @uses listed-slices.lua: slice_of
--- @uses listing.lua: TASK_ID_LENGTH, listings
--- @uses options.lua: is_awaited, is_finished, is_held, is_waiting, options_of
--- @uses options.lua: family_of, rollback_phase
--- @uses outcome.lua: mark_changed, report
--- @uses relatives.lua: release_relatives
--- @uses removal.lua: remove_tasks
--- @uses revival.lua: key_conflict, revive
--- @uses state.lua: has_fence, queue_of, result_of
--- @uses task-refs.lua: refs
--- @uses transaction-reads.lua: read_ahead
--- @uses working-set.lua: load, load_task, tasks, touch

local SESSION_PREFIX = "\6"

local entry, queue, number, reports, predicted, numbered_id, next_cursor -- of the transaction in progress
local current_id -- of the EachChange in progress
-- A counter is written once per command, however often it is incremented.
local counters, counter_keys

-- A small command could copy a large value any number of times. Reports and notices omit what exceeds this total.
local MAX_COPIED_BYTES = 25165824
local copied_bytes
local function may_copy(text)
  copied_bytes = copied_bytes + #text
  return copied_bytes <= MAX_COPIED_BYTES
end

local function find(ref)
  local id, state, link, examined = refs.find(ref, entry[ENTRY.AT_MS], number, current_id)
  local revision = state and state[CHANGED]
  -- A snapshot may omit an unlisted completed task that is unchanged, and a replay would then decide otherwise.
  if examined and tasks[examined][STATUS] == COMPLETED and not tasks[examined].listing then touch(entry, examined) end
  return id, state, link, revision
end

-- Also returns the task's ID, if it exists.
local function external_id_of(ref)
  local id, state, link = find(ref)
  return state and state.listing and state.listing[LISTING.EXTERNAL_ID] or link and link[VARIABLE.TEXT] or "", id
end

-- Variables

-- Returns the stored key and the owner's ID, or nil if the owner does not exist.
local function key_of(ref)
  if not ref[VARIABLE_REF.OWNER] then return refs.variable_key(ref[VARIABLE_REF.QUEUE], "", ref[VARIABLE_REF.KEY]) end
  local id = find(ref[VARIABLE_REF.OWNER])
  return id and refs.variable_key(ref[VARIABLE_REF.OWNER][TASK_REF.QUEUE], id, ref[VARIABLE_REF.KEY]), id
end

-- Returns the variable and its expiry, or nil.
local function read_variable(key)
  local counter = key and counters[key]
  if counter then
    return VARIABLE { REVISION = counter.revision, TEXT = string.format("%d", counter.value) }, counter.until_ms
  end
  if key then return variable_of(key, entry[ENTRY.AT_MS]) end
end

-- Counters stop at the limits of a safe integer, beyond which clients could not decode them.
local MAX_COUNTER = 9007199254740991
local function clamp(value)
  return math.max(-MAX_COUNTER, math.min(value, MAX_COUNTER))
end

local function counter_value(variable)
  return string.find(variable[VARIABLE.TEXT], "^%-?%d+$") and clamp(tonumber(variable[VARIABLE.TEXT]))
end

local function describe(tag, task_ref, variable_ref)
  if task_ref then
    local external_id, id = external_id_of(task_ref)
    local state = id and tasks[id]
    -- The rest of this entry could change the task without changing its revision, so an outdated one is reported.
    local revision = state and math.min(state[CHANGED], entry[ENTRY.INDEX] - 1) or 0
    return REPORT {
      TAG = tag,
      REVISION = revision,
      STATE = state and tonumber(listings.state_of(state)) or 0,
      VALUE = may_copy(external_id) and external_id,
    }
  end
  local key = variable_ref and key_of(variable_ref)
  local variable, until_ms = read_variable(key)
  if not variable then return REPORT { TAG = tag } end
  local ttl_ms = until_ms == NEVER and 0 or until_ms - entry[ENTRY.AT_MS]
  local revision, reported = variable[VARIABLE.REVISION], entry.reported_revisions or 0
  if revision == revision_of_entry(entry) then
    if reported < MAX_REPORTED_REVISIONS then
      entry.reported_revisions = reported + 1
    else
      revision = revision - 1
    end
  end
  if not may_copy(variable[VARIABLE.TEXT]) then
    return REPORT { TAG = tag, REVISION = revision, STATE = 0, VALUE = false, TTL_MS = ttl_ms }
  end
  return REPORT {
    TAG = tag,
    REVISION = revision,
    STATE = 0,
    VALUE = variable[VARIABLE.TEXT],
    TTL_MS = ttl_ms,
    KEY = key,
    KIND = variable[VARIABLE.KIND],
    TASK = variable[VARIABLE.TASK],
  }
end

-- Conditions
local tests = {}

--- @unpacks TASK_TEST
tests[TEST_KIND.TASK] = function(
  _,
  _,
  ref,
  revision,
  is_blocked,
  other_than,
  has_started,
  max_stamp,
  is_ranked,
  is_related
)
  local _, state, _, found_revision = find(ref)
  if not state or (revision and found_revision ~= revision) then return false end
  if is_blocked and not (state.listing and state.listing[LISTING.BLOCKERS] > 0) then return false end
  if has_started and state[FENCE] == 0 then return false end
  if max_stamp and (state.listing and state.listing[LISTING.STAMP] or math.huge) > max_stamp then return false end
  if is_ranked and not (state.listing and state.listing[LISTING.RANK] > 0) then return false end
  if is_related then
    local family = family_of(state)
    if not (family and (family[FAMILY.CHILD_TOTAL] > 0 or parentage.parent_of(state))) then return false end
  end
  if not other_than then return true end
  local parent_id = parentage.parent_of(state)
  return parent_id ~= nil and parent_id ~= find(other_than)
end

local function has_variables(prefix, count, max_revision)
  local keys = redis.call("ZRANGEBYLEX", KEY.VARIABLES, "[" .. prefix, "(" .. prefix .. "\255", "LIMIT", 0, count + 1)
  if #keys ~= count then return false end
  for _, key in ipairs(keys) do
    local variable = read_variable(key)
    if not variable or variable[VARIABLE.REVISION] > max_revision then return false end
  end
  return true
end

--- @unpacks VARIABLE_TEST
tests[TEST_KIND.VARIABLE] = function(_, _, ref, revision, at_least, is_permanent, links_to, prefix_count)
  local key = key_of(ref)
  if key and prefix_count and entry[ENTRY.VERSION] >= RULE.PREFIX_TESTS then
    return has_variables(key, prefix_count, revision or math.huge)
  end
  local variable, until_ms = read_variable(key)
  return variable ~= nil
    and (not revision or variable[VARIABLE.REVISION] == revision)
    and (not at_least or (counter_value(variable) or -math.huge) >= at_least)
    and (not is_permanent or until_ms == NEVER)
    and (not links_to or (variable[VARIABLE.KIND] == VARIABLE_KIND.LINK and variable[VARIABLE.TEXT] == links_to))
end

--- @unpacks ANY_TASK_TEST
tests[TEST_KIND.ANY_TASK] = function(_, _, states)
  for digit in string.gmatch(states, ".") do
    if ranges.has_task(queue, digit) then return true end
  end
  return false
end

local function all_hold(conditions)
  for i = 1, #conditions do
    local condition = conditions[i]
    if tests[condition[TEST.KIND]](unpack(condition)) == condition[TEST.IS_NEGATED] then return false end
  end
  return true
end

-- Tasks

-- The leader drops its copy of a pending task that changes, and reloads any task that ends up pending.
local function begin_change(id)
  if tasks[id][STATUS] == PENDING then report(entry, OUTCOME.EVICTED, id) end
  report(entry, OUTCOME.PROMOTED, id)
end

-- Applies a placement to a listed task. Call mark_changed afterwards.
local function place(state, placement)
  local kind, listing = placement[PLACEMENT.KIND], state.listing
  state.suspension = nil
  if kind == PLACEMENT_KIND.AT_END then
    state[STATUS], state[RUN_AT] = PENDING, math.min(state[RUN_AT], entry[ENTRY.AT_MS])
    listing[LISTING.PLACE] = listings.place(listing[LISTING.RANK], placement[PLACEMENT.VALUE], listings.tick(entry))
  elseif kind == PLACEMENT_KIND.AT_TIME then
    state[STATUS], state[RUN_AT] = SCHEDULED, placement[PLACEMENT.VALUE]
    report(entry, OUTCOME.WAKE_TIMES, placement[PLACEMENT.VALUE])
  else
    state[STATUS], state[RUN_AT] = SCHEDULED, entry[ENTRY.AT_MS]
    state.suspension, listing[LISTING.PARK] =
      SUSPENSION {
        IS_TIMED = 0,
        FOR_CHILDREN = placement[PARK_PLACEMENT.FOR_CHILDREN] and RELATIVES.BLOCKING_CHILDREN or 0,
        FOR_SLEEPS = {},
        FOR_EVENTS = {},
      }, { unpack(placement, PARK_PLACEMENT.HELD, PARK_PLACEMENT.NOTICE) }
  end
end

-- Gives a new task the outcome in a Finish command of one item.
local function place_finished(id, state, command)
  local item = command[COMMAND.ITEMS]
  local value, is_large = item[1 + FINISH_ITEM.VALUE], item[1 + FINISH_ITEM.DETAIL]
  state[STATUS], state[FINISHED_AT] = item[1 + FINISH_ITEM.STATUS], item[1 + FINISH_ITEM.FINISHED_AT]
  if state[STATUS] == DEAD then
    state[ERROR] = value
  else
    state[RESULT] = is_large and STORED_SEPARATELY or value
    if is_large then redis.call("SET", KEY.RESULT_OF .. id, value) end
  end
end

--- @unpacks PARENT_REF
local function adopt(id, ref, result_key, error_key, policy)
  local parent_id, parent = find(ref)
  if parent and parent.listing and parent_id ~= id and parentage.parent_of(tasks[id]) ~= parent_id then
    local ready_id = parentage.leave(entry, id)
    if ready_id then parentage.wake_after_removal(entry, ready_id) end
    parentage.join(entry, id, parent_id, result_key, error_key, policy)
  end
end

local function cancel_task(id)
  if rollback_phase(tasks[id]) == ROLLBACK_PHASE.ACTIVE then return end
  begin_change(id)
  terminate(entry, id, CANCELLED)
end

-- Prepares a task that is not running for remove_tasks, and adds it to `ids`.
local function release_task(ids, id, cascades)
  local state = tasks[id]
  local ready_id = state.listing and state.listing[LISTING.PARENTAGE] ~= 0 and parentage.leave(entry, id)
  if not is_finished(state) then cancel_task(id) end
  if is_finished(state) and not is_awaited(state) and (state.listing or not is_held(state)) then
    if state[STATUS] ~= COMPLETED then release_relatives(entry, id, state) end
    ids[#ids + 1] = id
  end
  if ready_id and cascades and queue_of(tasks[ready_id][LANE]) == queue_of(state[LANE]) then
    release_task(ids, ready_id, true)
  elseif ready_id then
    parentage.wake_after_removal(entry, ready_id, cascades)
  end
end

-- Changes
local changes = {}

local function apply_all(list)
  for i = 1, #list do
    local change = list[i]
    if change[CHANGE.KIND] ~= CHANGE_KIND.BRANCH then
      changes[change[CHANGE.KIND]](unpack(change, CHANGE.FIRST_ARGUMENT))
    elseif all_hold(change[BRANCH_CHANGE.CONDITIONS]) then
      apply_all(change[BRANCH_CHANGE.CHANGES])
      if change[BRANCH_CHANGE.EXITS] then return end
    end
  end
end

--- @unpacks SUBMIT_CHANGE
changes[CHANGE_KIND.SUBMIT] = function(
  item,
  keys_until_ms,
  is_numbered,
  external_id,
  rank,
  placement,
  parent,
  list,
  stamp
)
  if is_numbered then
    item[1 + SUBMIT_ITEM.ID], external_id =
      refs.numbered_id(string.sub(item[1 + SUBMIT_ITEM.ID], 1, LIMIT.NUMBERED_PREFIX_LENGTH), number),
      string.format("%d", number)
    item[1 + SUBMIT_ITEM.DEFINITION] = "\10\26"
      .. item[1 + SUBMIT_ITEM.ID]
      .. string.sub(item[1 + SUBMIT_ITEM.DEFINITION], 3 + TASK_ID_LENGTH)
  end
  local id, is_created = item[1 + SUBMIT_ITEM.ID], false
  load_task(id)
  transitions[COMMAND_KIND.SUBMIT](
    entry,
    INNER_SUBMIT {
      KIND = COMMAND_KIND.SUBMIT,
      ITEMS = item,
      KEYS_UNTIL_MS = keys_until_ms,
      ON_CREATED = function(state)
        is_created = true
        if external_id then
          state.listing = LISTING {
            EXTERNAL_ID = external_id,
            RANK = rank,
            SORT_KEY = "",
            PLACE = predicted and listings.place_of_submission(rank, state) or "",
            BLOCKERS = 0,
            PARK = 0,
            PARENTAGE = 0,
          }
          if list then listings.set(state.listing, LISTING.LIST, list) end
          if stamp and entry[ENTRY.VERSION] >= RULE.STAMPS then listings.set(state.listing, LISTING.STAMP, stamp) end
          if entry[ENTRY.VERSION] >= RULE.COMPACT_LISTINGS then listed_keys.claim(id, state) end
        end
        if placement and placement[PLACEMENT.KIND] == PLACEMENT_KIND.FINISH then
          place_finished(id, state, placement[PLACEMENT.VALUE])
        elseif placement then
          place(state, placement)
        elseif state[STATUS] == SCHEDULED then
          report(entry, OUTCOME.WAKE_TIMES, state[RUN_AT])
        end
      end,
    }
  )
  if is_numbered then numbered_id = id end
  if is_created and not predicted then report(entry, OUTCOME.PROMOTED, id) end
  if not (is_created and parent) then return end
  adopt(id, unpack(parent))
  if tasks[id][STATUS] == DEAD and parent[PARENT_REF.POLICY] ~= ON_CHILD_FAILURE.UNSPECIFIED then
    parentage.set_blocking(entry, id, false)
  end
end

--- @unpacks EDIT_CHANGE
changes[CHANGE_KIND.EDIT] = function(
  ref,
  source,
  has_data,
  data_position,
  priority,
  external_id,
  rank,
  placement,
  parent,
  detaches
)
  local id, state = find(ref)
  if not id then return end
  local is_running = state[STATUS] == RUNNING
  if has_data or priority or external_id or rank or placement then begin_change(id) end
  if not is_running then edits.redefine(entry, id, source, has_data, data_position, priority or -1) end
  local is_new_rank = rank and not (state.listing and state.listing[LISTING.RANK] == rank)
  if external_id and not state.listing and not order_prefix(state) and not options_of(state)[OPTION.DEBOUNCE] then
    state.listing, is_new_rank =
      LISTING {
        EXTERNAL_ID = external_id,
        RANK = rank or 0,
        SORT_KEY = "",
        PLACE = listings.place_of_submission(rank or 0, state),
        BLOCKERS = 0,
        PARK = 0,
        PARENTAGE = 0,
      }, false
    edits.mark_edited(entry, id)
  end
  if not state.listing then return end
  if is_new_rank then
    state.listing[LISTING.RANK], state.listing[LISTING.PLACE] = rank, ""
  end
  touch(entry, id)
  local ready_id = detaches and parentage.leave(entry, id)
  if ready_id then parentage.wake_after_removal(entry, ready_id) end
  if parent then adopt(id, unpack(parent)) end
  if not placement or is_running or is_waiting(state) then return end
  if placement[PLACEMENT.KIND] == PLACEMENT_KIND.RELEASE then
    if state.listing[LISTING.PARK] ~= 0 then state.listing[LISTING.PARK][PARK.HELD] = false end
    if parentage.is_ready(state) then parentage.wake(entry, id) end
  elseif not is_finished(state) or not key_conflict(state) then
    if is_finished(state) then
      local attempts = state[ATTEMPTS]
      revive(entry, id, state)
      -- The caller has not seen the task, so it can store nothing about the attempts so far. The task keeps counting them.
      if current_id then
        state[ATTEMPTS] = attempts
        listings.set(state.listing, LISTING.RERUN_AFTER, state[FENCE])
      end
    end
    place(state, placement)
    mark_changed(entry, id)
  end
end

--- @unpacks CANCEL_CHANGE
changes[CHANGE_KIND.CANCEL] = function(ref)
  local id, state = find(ref)
  if id and state[STATUS] ~= RUNNING and not is_finished(state) then cancel_task(id) end
end

--- @unpacks DELETE_CHANGE
changes[CHANGE_KIND.DELETE] = function(ref, cascades)
  local id, state = find(ref)
  if not id or state[STATUS] == RUNNING then return end
  local ids = {}
  release_task(ids, id, cascades)
  remove_tasks(ids, entry)
end

local function remove_trimmed(selected)
  local ids = {}
  load(selected)
  for _, id in ipairs(selected) do
    release_task(ids, id, false)
  end
  remove_tasks(ids, entry)
  return #ids
end

--- @unpacks TRIM_CHANGE
changes[CHANGE_KIND.TRIM] = function(digit, keep, age_ms, limit)
  ranges.trim(queue, digit, keep, age_ms and math.max(0, entry[ENTRY.AT_MS] - age_ms + 1), limit, remove_trimmed)
end

--- @unpacks SET_CHANGE
changes[CHANGE_KIND.SET] = function(ref, text, variable_kind, link, until_ms, keeps_expiry)
  local key, owner_id = key_of(ref)
  if not key then return end
  local linked_id
  if link then
    local id, _, variable = find(link)
    text, linked_id = external_id_of(link), id or variable and variable[VARIABLE.TASK]
    if not linked_id then return end
  end
  if keeps_expiry then until_ms = select(2, read_variable(key)) or until_ms end
  counters[key] = nil
  if not text then return delete_key(key) end
  store_key(
    key,
    VARIABLE { REVISION = revision_of_entry(entry), TEXT = text, KIND = variable_kind or nil, TASK = linked_id },
    entry[ENTRY.AT_MS],
    until_ms
  )
  if owner_id then edits.mark_edited(entry, owner_id) end
end

--- @unpacks INCREMENT_CHANGE
changes[CHANGE_KIND.INCREMENT] = function(key, amount, until_ms)
  if not counters[key] then
    local variable, stored_until_ms = read_variable(key)
    if variable and not counter_value(variable) then return end
    counters[key] = { value = variable and counter_value(variable) or 0, until_ms = stored_until_ms or until_ms }
    counter_keys[#counter_keys + 1] = key
  end
  number = clamp(counters[key].value + amount)
  counters[key].value, counters[key].revision = number, revision_of_entry(entry)
end

--- @unpacks PUBLISH_CHANGE
changes[CHANGE_KIND.PUBLISH] = function(target, text, subject, with_result, with_number)
  local external_id, id = "", nil
  if subject then
    external_id, id = external_id_of(subject)
  end
  local details = (subject or with_number)
    and DETAILS { EXTERNAL_ID = external_id, NUMBER = with_number and number or 0 }
  local result = with_result
    and id
    and tasks[id][STATUS] == COMPLETED
    and copied_bytes < MAX_COPIED_BYTES
    and result_of(id, tasks[id])
  if result and may_copy(result) then
    details[DETAILS.PREVIOUS], details[DETAILS.RUN_AT], details[DETAILS.RESULT], details[DETAILS.TASK] =
      0, 0, result, id
  end
  record_notice(target, text, details)
end

--- @unpacks REPORT_CHANGE
changes[CHANGE_KIND.REPORT] = function(tag, task_ref, variable_ref)
  reports[#reports + 1] = describe(tag, task_ref, variable_ref)
end

--- @unpacks EACH_CHANGE
changes[CHANGE_KIND.EACH] = function(from, to, is_reversed, stop, limit, cursor, task_type, own_changes)
  flush()
  local _, ids, cursor_after = slice_of(queue .. "\0", from, to, is_reversed, 0, stop, limit, cursor)
  load(ids)
  for _, id in ipairs(ids) do
    current_id = id
    if tasks[id] and (task_type == "" or type_of(id, tasks[id][DEFINITION]) == task_type) then
      apply_all(own_changes)
    end
  end
  current_id, next_cursor = nil, cursor_after(#ids)
end

-- `skip_verdict` is set if the call is not new.
--- @unpacks TRANSACTION
local function apply_transaction(
  skip_verdict,
  own_queue,
  conditions,
  own_counters,
  ending,
  own_changes,
  predicted_number,
  _
)
  queue, number, reports, predicted, numbered_id, next_cursor = own_queue, 0, {}, predicted_number, nil, nil
  if ending then
    local id, fence = ending[COMMAND.ITEMS][1 + FENCED_ITEM.ID], ending[COMMAND.ITEMS][1 + FENCED_ITEM.FENCE]
    -- Every node ends this attempt, and the fence alone keeps that from happening twice.
    if not has_fence(tasks[id], fence) then
      return TRANSACTION_RESULT { VERDICT = VERDICT.CONDITION_FAILED, VALUE = {} }
    end
    transitions[ending[COMMAND.KIND]](entry, ending)
    if tasks[id][STATUS] == PENDING then report(entry, OUTCOME.PROMOTED, id) end
  elseif queue == "" then
    return TRANSACTION_RESULT { VERDICT = VERDICT.REJECTED }
  elseif skip_verdict then
    return TRANSACTION_RESULT { VERDICT = skip_verdict, VALUE = {} }
  elseif not all_hold(conditions) then
    for i, test in ipairs(conditions) do
      reports[i] = describe(
        0,
        test[TEST.KIND] == TEST_KIND.TASK and test[TASK_TEST.REF],
        test[TEST.KIND] == TEST_KIND.VARIABLE and test[VARIABLE_TEST.REF]
      )
    end
    return TRANSACTION_RESULT { VERDICT = VERDICT.CONDITION_FAILED, VALUE = reports }
  end
  for _, key in ipairs(ending and {} or own_counters) do
    local variable = not counters[key] and read_variable(key)
    if variable and not counter_value(variable) then
      return TRANSACTION_RESULT { VERDICT = VERDICT.NOT_A_COUNTER, VALUE = key }
    end
  end
  apply_all(own_changes)
  -- The changes may have placed a failed task, which then needs no promotion.
  local ended = ending and tasks[ending[COMMAND.ITEMS][1 + FENCED_ITEM.ID]]
  if ended and ended[STATUS] == SCHEDULED then report(entry, OUTCOME.WAKE_TIMES, ended[RUN_AT]) end
  return TRANSACTION_RESULT {
    VERDICT = VERDICT.APPLIED,
    VALUE = ending and 0 or number,
    REPORTS = reports,
    CURSOR = next_cursor,
  }
end

-- Whether the leader may predict the `count` numbers that follow those of a plain addition; see job-numbers.ts.
local function is_predictable(counter_key, count)
  if not numbered_id or counters[counter_key].until_ms ~= NEVER then return false end
  if number <= 0 or number + count >= refs.NUMBERS then return false end
  local prefix, keys = string.sub(numbered_id, 1, LIMIT.NUMBERED_PREFIX_LENGTH), {}
  for i = 1, count do
    local id = refs.numbered_id(prefix, number + i)
    if tasks[id] then return false end
    -- The record of a task that this batch has removed may still exist.
    if tasks[id] == nil then keys[#keys + 1] = KEY.STATE .. id end
  end
  return #keys == 0 or redis.call("EXISTS", unpack(keys)) == 0
end

-- A session is stored like an idempotency key: a SESSION record that ends with SESSION_CALL groups. A tab and
-- the caller's scope follow its name. An old log can continue a session that began without them.
local function find_session(key, at_ms)
  local session, unscoped_key = task_of_key(key, at_ms), string.match(key, "^(.*)\t")
  return session or unscoped_key and task_of_key(unscoped_key, at_ms)
end

-- Whether the last call of `ids` is one of `later_ids`.
local function leads_to(ids, later_ids)
  return string.find(later_ids, string.sub(ids, -LIMIT.CALL_ID_LENGTH), 1, true) ~= nil
end

-- A call is foreign if it neither follows the session's latest call nor precedes it: a copy of its process got ahead.
local function is_foreign_call(ids, latest_ids)
  return ids and latest_ids and not leads_to(latest_ids, ids) and not leads_to(ids, latest_ids)
end

transitions[COMMAND_KIND.TRANSACT] = function(current_entry, command)
  local key, sequence, settled =
    SESSION_PREFIX .. command[TRANSACT.SESSION], command[TRANSACT.SEQUENCE], command[TRANSACT.SETTLED_THROUGH]
  entry, counters, counter_keys, copied_bytes = current_entry, {}, {}, 0
  local session = command[TRANSACT.SESSION] ~= "" and find_session(key, entry[ENTRY.AT_MS])
    or SESSION { SETTLED_THROUGH = 0 }
  local kept, packed = SESSION { SETTLED_THROUGH = math.max(settled, session[SESSION.SETTLED_THROUGH]) }, nil
  local latest_ids
  for i = SESSION.FIRST_CALL, #session, SESSION_CALL.LENGTH do
    if session[i + SESSION_CALL.SEQUENCE] == 0 then latest_ids = session[i + SESSION_CALL.RESULTS] end
    if session[i + SESSION_CALL.SEQUENCE] == sequence then packed = session[i + SESSION_CALL.RESULTS] end
    if session[i + SESSION_CALL.SEQUENCE] > kept[SESSION.SETTLED_THROUGH] then
      kept[#kept + 1], kept[#kept + 2] = session[i + SESSION_CALL.SEQUENCE], session[i + SESSION_CALL.RESULTS]
    end
  end
  local call_ids, results, skip_verdict = command[TRANSACT.CALL_IDS], {}, nil
  if is_foreign_call(call_ids, latest_ids) then
    skip_verdict, packed = VERDICT.FOREIGN_SESSION, nil
  elseif packed or (command[TRANSACT.SESSION] ~= "" and sequence <= session[SESSION.SETTLED_THROUGH]) then
    skip_verdict = VERDICT.CONDITION_FAILED
  end
  read_ahead(command[TRANSACT.TRANSACTIONS])
  entry.is_requested = true
  for i, transaction in ipairs(command[TRANSACT.TRANSACTIONS]) do
    results[i] = apply_transaction(skip_verdict, unpack(transaction))
    if predicted and predicted ~= number then
      report(entry, OUTCOME.CONTRADICTIONS, TASK_RESULT { ID = string.format("%s #%d", queue, predicted), STATUS = 0 })
    end
    if transaction[TRANSACTION.LOOK_AHEAD] then
      local counter_key = unpack(transaction[TRANSACTION.COUNTERS])
      report(
        entry,
        OUTCOME.CHECKED_NUMBERS,
        is_predictable(counter_key, transaction[TRANSACTION.LOOK_AHEAD]) and number or 0
      )
    end
  end
  entry.is_requested = nil
  for _, counter_key in ipairs(counter_keys) do
    local variable, until_ms = read_variable(counter_key)
    if counters[counter_key] then store_key(counter_key, variable, entry[ENTRY.AT_MS], until_ms) end
  end
  packed = packed or cmsgpack.pack(results)
  if command[TRANSACT.SESSION] ~= "" and not skip_verdict then
    kept[#kept + 1], kept[#kept + 2] = sequence, packed
    if call_ids then
      kept[#kept + 1], kept[#kept + 2] = 0, call_ids
    end
    store_key(key, kept, entry[ENTRY.AT_MS], entry[ENTRY.AT_MS] + LIMIT.SESSION_MS)
  end
  report(entry, OUTCOME.TRANSACTIONS, packed)
  report(entry, OUTCOME.NEW_CALLS, not skip_verdict)
end
