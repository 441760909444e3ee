-- Listed children that block their parent, and the parked tasks that wait for them. See mesh.v1.Parentage.
--- @uses backlog-index.lua: varint_at
--- @uses edits.lua: edits
--- @uses events.lua: record_notice
--- @uses family.lua: children, parentage
--- @uses kept-keys.lua: delete_key, revision_of_entry, store_key, variable_of
--- @uses keys.lua: KEY, VARIABLE_MARK
--- @uses listing.lua: listings
--- @uses options.lua: family_of, is_finished, set_family
--- @uses outcome.lua: mark_changed, report
--- @uses state.lua: queue_of, result_of
--- @uses working-set.lua: load_task, stored_status, tasks, touch

local PARENT_TAG, MESSAGE_TAG = 330, 10 -- protobuf tags of TaskDefinition and TaskError

-- Returns the ID and the state of a listed task's parent, if that still exists.
function parentage.parent_of(state)
  local link = state.listing and state.listing[LISTING.PARENTAGE] or 0
  if link == 0 then return nil end
  local id = link[PARENTAGE.BLOCKED_ID]
  if load_task(id) and tasks[id][SEQUENCE] == link[PARENTAGE.BLOCKED_SEQUENCE] then return id, tasks[id] end
end

-- Makes a scheduled task pending, or delays it. Watchers get the details, because no caller asked for this change.
function parentage.start(entry, id, delay_ms, is_front, is_silent)
  local state = tasks[id]
  state.suspension, state[RUN_AT], state.is_announced = nil, entry[ENTRY.AT_MS] + delay_ms, not is_silent
  if delay_ms > 0 then
    report(entry, OUTCOME.WAKE_TIMES, state[RUN_AT])
  else
    state[STATUS] = PENDING
    state.listing[LISTING.PLACE] =
      listings.place(state.listing[LISTING.RANK], is_front and state.listing[LISTING.RANK] == 0, listings.tick(entry))
    report(entry, OUTCOME.PROMOTED, id)
  end
  mark_changed(entry, id)
end

function parentage.wake(entry, id, is_silent)
  local state = tasks[id]
  local park = state.listing[LISTING.PARK]
  if park[PARK.NOTICE] ~= "" then
    record_notice(
      queue_of(state[LANE]),
      park[PARK.NOTICE],
      DETAILS { EXTERNAL_ID = state.listing[LISTING.EXTERNAL_ID] }
    )
  end
  parentage.start(entry, id, park[PARK.DELAY], park[PARK.FRONT], is_silent)
end

-- Wakes a parent whose last blocking child was deleted or detached. See mesh.v1.Park.front.
function parentage.wake_after_removal(entry, id, is_silent)
  local state = tasks[id]
  local park = state.listing[LISTING.PARK]
  if park[PARK.FRONT] then
    park[PARK.DELAY], state.listing[LISTING.RANK] = 0, 0
  end
  parentage.wake(entry, id, is_silent)
end

-- Whether a task is parked and has nothing left to wait for.
function parentage.is_ready(state)
  local park = state.listing[LISTING.PARK]
  return park ~= 0 and not park[PARK.HELD] and state.listing[LISTING.BLOCKERS] == 0
end

-- Starts or stops blocking the parent. Returns the parent's ID if that changed anything.
function parentage.set_blocking(entry, id, is_blocking)
  local link = tasks[id].listing[LISTING.PARENTAGE]
  local parent_id, parent = parentage.parent_of(tasks[id])
  if not parent_id or link[PARENTAGE.IS_BLOCKING] == is_blocking then return nil end
  link[PARENTAGE.IS_BLOCKING], parent.listing[LISTING.BLOCKERS] =
    is_blocking, parent.listing[LISTING.BLOCKERS] + (is_blocking and 1 or -1)
  touch(entry, id)
  touch(entry, parent_id)
  return parent_id
end

-- The stored key of the parent's variable for one outcome, or false.
local function outcome_key(state, slot)
  local parent_id, parent = parentage.parent_of(state)
  local key = parent_id and state.listing[LISTING.PARENTAGE][slot] or ""
  return key ~= ""
    and VARIABLE_MARK
      .. queue_of(parent[LANE])
      .. VARIABLE_MARK
      .. parent_id
      .. VARIABLE_MARK
      .. string.gsub(key, "\1", function()
        return state.listing[LISTING.EXTERNAL_ID]
      end)
end

local function message_of(state)
  local from, to = edits.field_span(state[ERROR], MESSAGE_TAG)
  return from == to and "" or string.sub(state[ERROR], select(2, varint_at(state[ERROR], from + 1)), to - 1)
end

-- Passes the outcome of a finished child to its parent.
function parentage.finished(entry, id)
  local state = tasks[id]
  local is_completed, policy = state[STATUS] == COMPLETED, state.listing[LISTING.PARENTAGE][PARENTAGE.FAILURE_POLICY]
  if state[STATUS] == DEAD and policy == ON_CHILD_FAILURE.UNSPECIFIED then return end
  local parent_id = parentage.set_blocking(entry, id, false)
  if not parent_id then return end
  local parent, key = tasks[parent_id], outcome_key(state, is_completed and PARENTAGE.RESULT_KEY or PARENTAGE.ERROR_KEY)
  if key then
    local text = is_completed and result_of(id, state) or message_of(state)
    store_key(
      key,
      VARIABLE {
        REVISION = revision_of_entry(entry),
        TEXT = text,
        KIND = is_completed and VARIABLE_KIND.RESULT or VARIABLE_KIND.ERROR,
        TASK = id,
      },
      entry[ENTRY.AT_MS],
      NEVER
    )
    edits.mark_edited(entry, parent_id)
  end
  local park = parent.listing[LISTING.PARK]
  if parentage.is_ready(parent) or (not is_completed and policy >= ON_CHILD_FAILURE.WAKE and park ~= 0) then
    parentage.wake(entry, parent_id)
  elseif not is_completed and policy == ON_CHILD_FAILURE.START and listings.state_of(parent) == STATE_DIGIT.DELAYED then
    parent.listing[LISTING.SORT_KEY] = STATE_DIGIT.WAITING_FOR_CHILDREN -- the previous state that watchers see
    parentage.start(entry, parent_id, 0, true)
  end
end

-- Call it before a finished child runs again. It blocks again if its outcome was passed to its parent.
function parentage.reopen(entry, id)
  local key = outcome_key(tasks[id], tasks[id][STATUS] == COMPLETED and PARENTAGE.RESULT_KEY or PARENTAGE.ERROR_KEY)
  if not key or not variable_of(key, entry[ENTRY.AT_MS]) then return end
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
  if state.listing[LISTING.PARENTAGE] == 0 then return nil end
  local ready_id, family = parentage.unblock(entry, id), family_of(state, true)
  local parent_id, parent = parentage.parent_of(state)
  if parent_id and family[FAMILY.PARENT_SEQUENCE] ~= "" then
    if is_finished(state) then children.count_in(entry, parent_id, state[STATUS], -1, id) end
    local parent_family = family_of(parent, true)
    parent_family[FAMILY.CHILD_TOTAL] = math.max(0, parent_family[FAMILY.CHILD_TOTAL] - 1)
    set_family(parent, parent_family)
    touch(entry, parent_id)
  end
  redis.call("ZREM", KEY.CHILDREN_OF .. family[FAMILY.PARENT], id)
  family[FAMILY.PARENT], family[FAMILY.PARENT_SEQUENCE], state.listing[LISTING.PARENTAGE] = "", "", 0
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
  if family[FAMILY.PARENT] ~= "" then return end
  family[FAMILY.PARENT], family[FAMILY.PARENT_SEQUENCE] = parent_id, parent[SEQUENCE]
  set_family(state, family)
  local parent_family = family_of(parent, true)
  parent_family[FAMILY.CHILD_TOTAL] = parent_family[FAMILY.CHILD_TOTAL] + 1
  set_family(parent, parent_family)
  if stored_status[id] then redis.call("ZADD", KEY.CHILDREN_OF .. parent_id, state[SEQUENCE], id) end
  parent.has_new_children = true
  if is_finished(state) then children.count_in(entry, parent_id, state[STATUS], 1, id) end
  edits.set_field(state, PARENT_TAG, "\202\2" .. string.char(#parent_id) .. parent_id)
  state.listing[LISTING.PARENTAGE] = PARENTAGE {
    BLOCKED_ID = parent_id,
    BLOCKED_SEQUENCE = parent[SEQUENCE],
    IS_BLOCKING = false,
    RESULT_KEY = result_key,
    ERROR_KEY = error_key,
    FAILURE_POLICY = policy,
  }
  parentage.set_blocking(entry, id, true)
  edits.mark_edited(entry, parent_id)
  if state[STATUS] == COMPLETED or state[STATUS] == CANCELLED then parentage.finished(entry, id) end
end
