-- Listed children that block their parent, and the parked tasks that wait for them. See mesh.v1.Parentage.
-- family.lua includes this file and provides the table `parentage`.
local KEEPS_BLOCKING, WAKES_PARENT, STARTS_PARENT = 0, 2, 3 -- mesh.v1.OnChildFailure
local PARENT_TAG, MESSAGE_TAG = 330, 10 -- protobuf tags of TaskDefinition and TaskError

-- Returns the ID and the state of a listed task's parent, if that still exists.
function parentage.parent_of(state)
  local link = state.listing and state.listing[PARENTAGE] or 0
  if link == 0 then return nil end
  local id = link[BLOCKED_ID]
  if load_task(id) and tasks[id][SEQUENCE] == link[BLOCKED_SEQUENCE] then return id, tasks[id] end
end

-- Makes a scheduled task pending, or delays it. Watchers get the details, because no caller asked for this change.
function parentage.start(entry, id, delay_ms, is_front, is_silent)
  local state = tasks[id]
  state.suspension, state[RUN_AT], state.is_announced = nil, entry[2] + delay_ms, not is_silent
  if delay_ms > 0 then
    report(entry, OUTCOME.WAKE_TIMES, state[RUN_AT])
  else
    state[STATUS] = PENDING
    state.listing[PLACE] = listings.place(state.listing[RANK], is_front and state.listing[RANK] == 0, listings.tick(entry))
    report(entry, OUTCOME.PROMOTED, id)
  end
  mark_changed(entry, id)
end

function parentage.wake(entry, id, is_silent)
  local state = tasks[id]
  local park = state.listing[PARK]
  if park[PARK_NOTICE] ~= "" then record_notice(queue_of(state[LANE]), park[PARK_NOTICE], { state.listing[EXTERNAL_ID] }) end
  parentage.start(entry, id, park[PARK_DELAY], park[PARK_FRONT], is_silent)
end

-- Wakes a parent whose last blocking child was deleted or detached. See mesh.v1.Park.front.
function parentage.wake_after_removal(entry, id, is_silent)
  local state = tasks[id]
  local park = state.listing[PARK]
  if park[PARK_FRONT] then park[PARK_DELAY], state.listing[RANK] = 0, 0 end
  parentage.wake(entry, id, is_silent)
end

-- Whether a task is parked and has nothing left to wait for.
function parentage.is_ready(state)
  local park = state.listing[PARK]
  return park ~= 0 and not park[PARK_HELD] and state.listing[BLOCKERS] == 0
end

-- Starts or stops blocking the parent. Returns the parent's ID if that changed anything.
function parentage.set_blocking(entry, id, is_blocking)
  local link = tasks[id].listing[PARENTAGE]
  local parent_id, parent = parentage.parent_of(tasks[id])
  if not parent_id or link[IS_BLOCKING] == is_blocking then return nil end
  link[IS_BLOCKING], parent.listing[BLOCKERS] = is_blocking, parent.listing[BLOCKERS] + (is_blocking and 1 or -1)
  touch(entry, id)
  touch(entry, parent_id)
  return parent_id
end

-- The stored key of the parent's variable for one outcome, or false.
local function outcome_key(state, slot)
  local parent_id, parent = parentage.parent_of(state)
  local key = parent_id and state.listing[PARENTAGE][slot] or ""
  return key ~= "" and VARIABLE_MARK .. queue_of(parent[LANE]) .. VARIABLE_MARK .. parent_id .. VARIABLE_MARK
    .. string.gsub(key, "\1", function() return state.listing[EXTERNAL_ID] end)
end

local function message_of(state)
  local from, to = edits.field_span(state[ERROR], MESSAGE_TAG)
  return from == to and "" or string.sub(state[ERROR], select(2, varint_at(state[ERROR], from + 1)), to - 1)
end

-- Passes the outcome of a finished child to its parent.
function parentage.finished(entry, id)
  local state = tasks[id]
  local is_completed, policy = state[STATUS] == COMPLETED, state.listing[PARENTAGE][FAILURE_POLICY]
  if state[STATUS] == DEAD and policy == KEEPS_BLOCKING then return end
  local parent_id = parentage.set_blocking(entry, id, false)
  if not parent_id then return end
  local parent, key = tasks[parent_id], outcome_key(state, is_completed and RESULT_KEY or ERROR_KEY)
  if key then
    local text = is_completed and result_of(id, state) or message_of(state)
    store_key(key, { revision_of_entry(entry), text, is_completed and RESULT_VARIABLE or ERROR_VARIABLE, id }, entry[2], NEVER)
    edits.mark_edited(entry, parent_id)
  end
  local park = parent.listing[PARK]
  if parentage.is_ready(parent) or (not is_completed and policy >= WAKES_PARENT and park ~= 0) then
    parentage.wake(entry, parent_id)
  elseif not is_completed and policy == STARTS_PARENT and listings.state_of(parent) == IS_DELAYED then
    parent.listing[SORT_KEY] = IS_WAITING_FOR_CHILDREN -- the previous state that watchers see
    parentage.start(entry, parent_id, 0, true)
  end
end

-- Call it before a finished child runs again. It blocks again if its outcome was passed to its parent.
function parentage.reopen(entry, id)
  local key = outcome_key(tasks[id], tasks[id][STATUS] == COMPLETED and RESULT_KEY or ERROR_KEY)
  if not key or not variable_of(key, entry[2]) then return end
  delete_key(key)
  parentage.set_blocking(entry, id, true)
end

-- Stops a child from blocking its parent. Returns the parent's ID if that should wake now.
function parentage.unblock(entry, id)
  local parent_id = parentage.set_blocking(entry, id, false)
  return parent_id and parentage.is_ready(tasks[parent_id]) and parent_id
end

-- Removes a child from its family. Returns the parent's ID if that should wake now.
function parentage.leave(entry, id)
  local state = tasks[id]
  if state.listing[PARENTAGE] == 0 then return nil end
  local ready_id, family = parentage.unblock(entry, id), family_of(state, true)
  local parent_id, parent = parentage.parent_of(state)
  if parent_id and family[PARENT_SEQUENCE] ~= "" then
    if is_finished(state) then children.count_in(entry, parent_id, state[STATUS], -1) end
    local parent_family = family_of(parent, true)
    parent_family[CHILD_TOTAL] = math.max(0, parent_family[CHILD_TOTAL] - 1)
    set_family(parent, parent_family)
    touch(entry, parent_id)
  end
  redis.call("ZREM", CHILDREN_OF .. family[PARENT], id)
  family[PARENT], family[PARENT_SEQUENCE], state.listing[PARENTAGE] = "", "", 0
  set_family(state, family)
  edits.set_field(state, PARENT_TAG, "")
  touch(entry, id)
  return ready_id
end

-- Makes a listed task without a parent the child of another. The parent receives copies of its children's outcomes,
-- so it does not hold them.
function parentage.join(entry, id, parent_id, result_key, error_key, policy)
  local state, parent = tasks[id], tasks[parent_id]
  local family = family_of(state, true)
  if family[PARENT] ~= "" then return end
  family[PARENT], family[PARENT_SEQUENCE] = parent_id, parent[SEQUENCE]
  set_family(state, family)
  local parent_family = family_of(parent, true)
  parent_family[CHILD_TOTAL] = parent_family[CHILD_TOTAL] + 1
  set_family(parent, parent_family)
  if stored_status[id] then redis.call("ZADD", CHILDREN_OF .. parent_id, state[SEQUENCE], id) end
  parent.has_new_children = true
  if is_finished(state) then children.count_in(entry, parent_id, state[STATUS], 1) end
  edits.set_field(state, PARENT_TAG, "\202\2" .. string.char(#parent_id) .. parent_id)
  state.listing[PARENTAGE] = { parent_id, parent[SEQUENCE], false, result_key, error_key, policy }
  parentage.set_blocking(entry, id, true)
  edits.mark_edited(entry, parent_id)
  if state[STATUS] == COMPLETED or state[STATUS] == CANCELLED then parentage.finished(entry, id) end
end
