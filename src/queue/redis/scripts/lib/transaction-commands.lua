-- Transact: the transactions of one call. transaction.proto defines their meaning, and transaction-encoder.ts their
-- layout. Redis cannot undo a write, so everything that can fail a transaction is checked first, and no change fails.
-- command: kind, session or "", sequence, settled through,
--          transactions {queue, conditions, keys of its counters, command that ends its attempt or false, changes}
--- @include "task-refs.lua"
local SESSION_PREFIX, SESSION_RETENTION_MS = "\6", 900000

local entry, queue, number, reports -- of the transaction in progress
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
  local id, state, link, examined = refs.find(ref, entry[2], number)
  local revision = state and state[CHANGED]
  -- A snapshot may omit an unlisted completed task that is unchanged, and a replay would then decide otherwise.
  if examined and tasks[examined][STATUS] == COMPLETED and not tasks[examined].listing then touch(entry, examined) end
  return id, state, link, revision
end

-- Also returns the task's ID, if it exists.
local function external_id_of(ref)
  local id, state, link = find(ref)
  return state and state.listing and state.listing[EXTERNAL_ID] or link and link[VARIABLE_TEXT] or "", id
end

-- Variables. A reference is {queue, owner or false, key}.

-- Returns the stored key and the owner's ID, or nil if the owner does not exist.
local function key_of(ref)
  if not ref[2] then return refs.variable_key(ref[1], "", ref[3]) end
  local id = find(ref[2])
  return id and refs.variable_key(ref[2][1], id, ref[3]), id
end

-- Returns the variable and its expiry, or nil.
local function read_variable(key)
  local counter = key and counters[key]
  if counter then return { counter.revision, string.format("%d", counter.value) }, counter.until_ms end
  if key then return variable_of(key, entry[2]) end
end

-- Counters stop at the limits of a safe integer, beyond which clients could not decode them.
local MAX_COUNTER = 9007199254740991
local function clamp(value)
  return math.max(-MAX_COUNTER, math.min(value, MAX_COUNTER))
end

local function counter_value(variable)
  return string.find(variable[VARIABLE_TEXT], "^%-?%d+$") and clamp(tonumber(variable[VARIABLE_TEXT]))
end

-- Returns {tag, revision, state, value or false, time to live, stored key of the variable, its kind, its task}.
local function describe(tag, task_ref, variable_ref)
  if task_ref then
    local _, state = find(task_ref)
    -- The rest of this entry could change the task without changing its revision, so an outdated one is reported.
    local revision = state and math.min(state[CHANGED], entry[1] - 1) or 0
    local external_id = external_id_of(task_ref)
    return { tag, revision, state and tonumber(listings.state_of(state)) or 0, may_copy(external_id) and external_id }
  end
  local key = variable_ref and key_of(variable_ref)
  local variable, until_ms = read_variable(key)
  if not variable then return { tag } end
  local ttl_ms = until_ms == NEVER and 0 or until_ms - entry[2]
  local revision, reported = variable[1], entry.reported_revisions or 0
  if revision == revision_of_entry(entry) then
    if reported < MAX_REPORTED_REVISIONS then entry.reported_revisions = reported + 1 else revision = revision - 1 end
  end
  if not may_copy(variable[VARIABLE_TEXT]) then return { tag, revision, 0, false, ttl_ms } end
  return { tag, revision, 0, variable[VARIABLE_TEXT], ttl_ms, key, variable[VARIABLE_KIND], variable[VARIABLE_TASK] }
end

-- Conditions: {kind, whether it is negated, …}
local TASK_TEST, VARIABLE_TEST, ANY_TASK_TEST = 1, 2, 3
local tests = {}

tests[TASK_TEST] = function(_, _, ref, revision, is_blocked, other_than)
  local _, state, _, found_revision = find(ref)
  if not state or (revision and found_revision ~= revision) then return false end
  if is_blocked and not (state.listing and state.listing[BLOCKERS] > 0) then return false end
  if not other_than then return true end
  local parent_id = parentage.parent_of(state)
  return parent_id ~= nil and parent_id ~= find(other_than)
end

tests[VARIABLE_TEST] = function(_, _, ref, revision, at_least, is_permanent, links_to)
  local variable, until_ms = read_variable((key_of(ref)))
  return variable ~= nil and (not revision or variable[1] == revision)
    and (not at_least or (counter_value(variable) or -math.huge) >= at_least)
    and (not is_permanent or until_ms == NEVER)
    and (not links_to or (variable[VARIABLE_KIND] == LINK_VARIABLE and variable[VARIABLE_TEXT] == links_to))
end

tests[ANY_TASK_TEST] = function(_, _, states)
  flush()
  for digit in string.gmatch(states, ".") do
    local prefix = queue .. "\0" .. digit
    if redis.call("ZRANGEBYLEX", LISTED, "[" .. prefix, "(" .. prefix .. "\255", "LIMIT", 0, 1)[1] then return true end
  end
  return false
end

local function all_hold(conditions)
  for _, condition in ipairs(conditions) do
    if tests[condition[1]](unpack(condition)) == condition[2] then return false end
  end
  return true
end

-- Tasks

-- The leader drops its copy of a pending task that changes, and reloads any task that ends up pending.
local function begin_change(id)
  if tasks[id][STATUS] == PENDING then report(entry, OUTCOME.EVICTED, id) end
  report(entry, OUTCOME.PROMOTED, id)
end

-- Applies a placement to a listed task: {kind, …}. Call mark_changed afterwards.
local AT_END, AT_TIME, PARKS, RELEASES = 1, 2, 3, 4
local function place(state, placement)
  local kind, listing = placement[1], state.listing
  state.suspension = nil
  if kind == AT_END then
    state[STATUS], state[RUN_AT] = PENDING, math.min(state[RUN_AT], entry[2])
    listing[PLACE] = listings.place(listing[RANK], placement[2], listings.tick(entry))
  elseif kind == AT_TIME then
    state[STATUS], state[RUN_AT] = SCHEDULED, placement[2]
    report(entry, OUTCOME.WAKE_TIMES, placement[2])
  else
    state[STATUS], state[RUN_AT] = SCHEDULED, entry[2]
    state.suspension, listing[PARK] = { 0, placement[2] and BLOCKING_CHILDREN or 0, {}, {} }, { unpack(placement, 3, 6) }
  end
end

local function adopt(id, ref, result_key, error_key, policy)
  local parent_id, parent = find(ref)
  if parent and parent.listing and parent_id ~= id and parentage.parent_of(tasks[id]) ~= parent_id then
    local ready_id = parentage.leave(entry, id)
    if ready_id then parentage.wake_after_removal(entry, ready_id) end
    parentage.join(entry, id, parent_id, result_key, error_key, policy)
  end
end

local function cancel_task(id)
  begin_change(id)
  terminate(entry, id, CANCELLED)
end

-- Prepares a task that is not running for remove_tasks, and adds it to `ids`.
local function release_task(ids, id, cascades)
  local state = tasks[id]
  local ready_id = state.listing and state.listing[PARENTAGE] ~= 0 and parentage.leave(entry, id)
  if not is_finished(state) then cancel_task(id) end
  if not is_awaited(state) and (state.listing or not is_held(state)) then
    if state[STATUS] ~= COMPLETED then release_relatives(entry, id, state) end
    ids[#ids + 1] = id
  end
  if ready_id and cascades and queue_of(tasks[ready_id][LANE]) == queue_of(state[LANE]) then
    release_task(ids, ready_id, true)
  elseif ready_id then
    parentage.wake_after_removal(entry, ready_id, cascades)
  end
end

-- Changes: {kind, …}
local BRANCH, SUBMIT, EDIT, CANCEL, DELETE, TRIM, SET, INCREMENT, PUBLISH, REPORT = 1, 2, 3, 4, 5, 6, 7, 8, 9, 10
local changes = {}

local function apply_all(list)
  for _, change in ipairs(list) do
    if change[1] ~= BRANCH then
      changes[change[1]](unpack(change, 2))
    elseif all_hold(change[2]) then
      apply_all(change[3])
      if change[4] then return end
    end
  end
end

changes[SUBMIT] = function(item, keys_until_ms, is_numbered, external_id, rank, placement, parent)
  if is_numbered then
    item[1], external_id = refs.numbered_id(string.sub(item[1], 1, 16), number), string.format("%d", number)
    item[6] = "\10\26" .. item[1] .. string.sub(item[6], 3 + TASK_ID_LENGTH)
  end
  local id, is_created = item[1], false
  load_task(id)
  transitions[1](entry, { 1, item, keys_until_ms, function(state)
    is_created = true
    if external_id then state.listing = { external_id, rank, "", "", 0, 0, 0 } end
    if placement then
      place(state, placement)
    elseif state[STATUS] == SCHEDULED then
      report(entry, OUTCOME.WAKE_TIMES, state[RUN_AT])
    end
  end })
  if is_created and parent then adopt(id, unpack(parent)) end
end

changes[EDIT] = function(ref, source, has_data, position, priority, external_id, rank, placement, parent, detaches)
  local id, state = find(ref)
  if not id then return end
  local is_running = state[STATUS] == RUNNING
  if has_data or priority or external_id or rank or placement then begin_change(id) end
  if not is_running then edits.redefine(entry, id, source, has_data, position, priority or -1) end
  local is_new_rank = rank and not (state.listing and state.listing[RANK] == rank)
  if external_id and not state.listing and not order_prefix(state) and not options_of(state)[DEBOUNCE] then
    -- It keeps its position in the order of submission.
    local sequence = tonumber(state[SEQUENCE])
    local own_place = listings.place(rank or 0, false, math.floor(sequence / TASKS_PER_ENTRY), sequence % TASKS_PER_ENTRY)
    state.listing, is_new_rank = { external_id, rank or 0, "", own_place, 0, 0, 0 }, false
    edits.mark_edited(entry, id)
  end
  if not state.listing then return end
  if is_new_rank then state.listing[RANK], state.listing[PLACE] = rank, "" end
  touch(entry, id)
  local ready_id = detaches and parentage.leave(entry, id)
  if ready_id then parentage.wake_after_removal(entry, ready_id) end
  if parent then adopt(id, unpack(parent)) end
  if not placement or is_running or is_waiting(state) then return end
  if placement[1] == RELEASES then
    if state.listing[PARK] ~= 0 then state.listing[PARK][PARK_HELD] = false end
    if parentage.is_ready(state) then parentage.wake(entry, id) end
  elseif not is_finished(state) or revive(entry, id, state) then
    place(state, placement)
    mark_changed(entry, id)
  end
end

changes[CANCEL] = function(ref)
  local id, state = find(ref)
  if id and state[STATUS] ~= RUNNING and not is_finished(state) then cancel_task(id) end
end

changes[DELETE] = function(ref, cascades)
  local id, state = find(ref)
  if not id or state[STATUS] == RUNNING then return end
  local ids = {}
  release_task(ids, id, cascades)
  remove_tasks(ids, entry)
end

changes[TRIM] = function(digit, keep, age_ms, limit)
  flush()
  local prefix = queue .. "\0" .. digit
  local first, count = listings.count_before(LISTED, prefix), 0
  if keep then count = listings.count_before(LISTED, prefix .. "\255") - first - keep end
  if age_ms then
    local first_kept = prefix .. string.format("%014d", math.max(0, entry[2] - age_ms + 1))
    count = math.max(count, listings.count_before(LISTED, first_kept) - first)
  end
  if count <= 0 then return end
  if not keep then first = first + math.max(0, count - limit) end
  local selected, ids = redis.call("ZRANGE", LISTED, first, first + math.min(count, limit) - 1), {}
  for i, member in ipairs(selected) do selected[i] = string.sub(member, -TASK_ID_LENGTH) end
  load(selected)
  for _, id in ipairs(selected) do release_task(ids, id, false) end
  remove_tasks(ids, entry)
end

changes[SET] = function(ref, text, kind, link, until_ms, keeps_expiry)
  local key, owner_id = key_of(ref)
  if not key then return end
  local linked_id
  if link then
    local id, _, variable = find(link)
    text, linked_id = external_id_of(link), id or variable and variable[VARIABLE_TASK]
    if not linked_id then return end
  end
  if keeps_expiry then until_ms = select(2, read_variable(key)) or until_ms end
  counters[key] = nil
  if not text then return delete_key(key) end
  store_key(key, { revision_of_entry(entry), text, kind or nil, linked_id }, entry[2], until_ms)
  if owner_id then edits.mark_edited(entry, owner_id) end
end

changes[INCREMENT] = function(key, amount, until_ms)
  if not counters[key] then
    local variable, stored_until_ms = read_variable(key)
    if variable and not counter_value(variable) then return end
    counters[key] = { value = variable and counter_value(variable) or 0, until_ms = stored_until_ms or until_ms }
    counter_keys[#counter_keys + 1] = key
  end
  number = clamp(counters[key].value + amount)
  counters[key].value, counters[key].revision = number, revision_of_entry(entry)
end

changes[PUBLISH] = function(target, text, subject, with_result, with_number)
  local external_id, id = "", nil
  if subject then external_id, id = external_id_of(subject) end
  local details = (subject or with_number) and { external_id, with_number and number or 0 }
  local result = with_result and id and tasks[id][STATUS] == COMPLETED and copied_bytes < MAX_COPIED_BYTES and result_of(id, tasks[id])
  if result and may_copy(result) then details[3], details[4], details[5], details[6] = 0, 0, result, id end
  record_notice(target, text, details)
end

changes[REPORT] = function(tag, task_ref, variable_ref)
  reports[#reports + 1] = describe(tag, task_ref, variable_ref)
end

-- Returns {1, number, reports} if it was applied, {0, what its conditions found} if not, {2, key} if a variable is
-- not a counter, or {3} if the leader rejected it.
local function apply_transaction(is_repeated, own_queue, conditions, own_counters, ending, list)
  queue, number, reports = own_queue, 0, {}
  if ending then
    local id, fence = ending[2][1], ending[2][2]
    -- Every node ends this attempt, and the fence alone keeps that from happening twice.
    if not has_fence(tasks[id], fence) then return { 0, {} } end
    transitions[ending[1]](entry, ending)
    if tasks[id][STATUS] == PENDING then report(entry, OUTCOME.PROMOTED, id) end
    if tasks[id][STATUS] == SCHEDULED then report(entry, OUTCOME.WAKE_TIMES, tasks[id][RUN_AT]) end
  elseif queue == "" then
    return { 3 }
  elseif is_repeated then
    return { 0, {} }
  elseif not all_hold(conditions) then
    for i, test in ipairs(conditions) do
      reports[i] = describe(0, test[1] == TASK_TEST and test[3], test[1] == VARIABLE_TEST and test[3])
    end
    return { 0, reports }
  end
  for _, key in ipairs(ending and {} or own_counters) do
    local variable = not counters[key] and read_variable(key)
    if variable and not counter_value(variable) then return { 2, key } end
  end
  apply_all(list)
  return { 1, ending and 0 or number, reports }
end

-- A session is stored like an idempotency key: {settled through, sequence, packed results, sequence, …}.
transitions[97] = function(current_entry, command)
  local key, sequence, settled = SESSION_PREFIX .. command[2], command[3], command[4]
  entry, counters, counter_keys, copied_bytes = current_entry, {}, {}, 0
  local session = command[2] ~= "" and task_of_key(key, entry[2]) or { 0 }
  local kept, packed = { math.max(settled, session[1]) }, nil
  for i = 2, #session, 2 do
    if session[i] == sequence then packed = session[i + 1] end
    if session[i] > kept[1] then kept[#kept + 1], kept[#kept + 2] = session[i], session[i + 1] end
  end
  local is_repeated, results = packed ~= nil or (command[2] ~= "" and sequence <= session[1]), {}
  local ending_ids = {}
  for _, transaction in ipairs(command[5]) do
    local id = transaction[4] and transaction[4][2][1]
    if id and tasks[id] == nil then ending_ids[#ending_ids + 1] = id end
  end
  load(ending_ids)
  entry.is_requested = true
  for i, transaction in ipairs(command[5]) do results[i] = apply_transaction(is_repeated, unpack(transaction)) end
  entry.is_requested = nil
  for _, counter_key in ipairs(counter_keys) do
    local variable, until_ms = read_variable(counter_key)
    if counters[counter_key] then store_key(counter_key, variable, entry[2], until_ms) end
  end
  packed = packed or cmsgpack.pack(results)
  if command[2] ~= "" and not is_repeated then
    kept[#kept + 1], kept[#kept + 2] = sequence, packed
    store_key(key, kept, entry[2], entry[2] + SESSION_RETENTION_MS)
  end
  report(entry, OUTCOME.TRANSACTIONS, packed)
end
