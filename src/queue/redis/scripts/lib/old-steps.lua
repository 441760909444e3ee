-- The rules for a task without facts, whose steps a worker of release 0.6 or earlier has recorded. The mesh and the
-- worker tell each other about rollbacks and retries in markers: RUN records that are named "taskmesh:<kind>:…".
--- @uses before-images.lua: save_data_image
--- @uses dump-record.lua: dump
--- @uses family.lua: old_steps, rollbacks
--- @uses keys.lua: KEY
--- @uses options.lua: rollback_phase
--- @uses steps.lua: steps
--- @uses working-set.lua: tasks

-- A false value for a record that is not a marker.
local function marker_kind(record)
  return record[STEP.KIND] == STEP_KIND.RUN and string.match(record[STEP.NAME], "^taskmesh:([^:]+):")
end

local function new_marker(entry, name)
  return STEP {
    INDEX = entry[ENTRY.INDEX],
    AT = entry[ENTRY.AT_MS],
    KIND = STEP_KIND.RUN,
    NAME = name,
    FENCE = entry[ENTRY.INDEX],
    ATTEMPT = 0,
    DURATION = -1,
    VALUE = "",
    RESERVED = 1,
  }
end

-- Appends a marker of the mesh, which no limit applies to. Its newer fence keeps a worker from continuing a suspended
-- run that it has in memory. The default subject is the entry's index.
function old_steps.append_marker(entry, id, kind, subject)
  local name = "taskmesh:" .. kind .. ":" .. (subject or string.format("%.0f", entry[ENTRY.INDEX]))
  if steps.position(id, STEP_KIND.RUN, name) then return end
  local usage, record = steps.usage(id), new_marker(entry, name)
  steps.charge(usage, record)
  steps.append(id, usage, record)
end

-- Stores a result or the start of a wait with `store`, and returns the STEP_VERDICT.
function old_steps.write(entry, id, record, store)
  local kind, name = record[STEP.KIND], record[STEP.NAME]
  if steps.position(id, kind, name) then return STEP_VERDICT.REPEATED end
  -- If the event has already arrived, no wait is needed and it cannot time out.
  if kind == STEP_KIND.WAIT and steps.position(id, STEP_KIND.EVENT, name) then return STEP_VERDICT.REPEATED end
  local verdict = store(entry, id, record)
  local is_undoable = record[STEP.RESERVED] and entry[ENTRY.VERSION] >= RULE.UNDOS and marker_kind(record) == "undoable"
  if is_undoable and verdict == STEP_VERDICT.STORED and not rollback_phase(tasks[id]) then
    rollbacks.declare(entry, id, true)
  end
  return verdict
end

-- The end of the earliest recorded wait; math.huge if none has a time limit.
function old_steps.wake_time(id, sleeps, events)
  local wake_at = math.huge
  for _, name in ipairs(sleeps) do
    wake_at = math.min(wake_at, steps.deadline(id, STEP_KIND.SLEEP, name) or 0)
  end
  for _, name in ipairs(events) do
    if steps.position(id, STEP_KIND.EVENT, name) then return 0 end
    wake_at = math.min(wake_at, steps.deadline(id, STEP_KIND.WAIT, name) or math.huge)
  end
  return wake_at
end

function old_steps.begin_rollback(entry, id)
  local suspension = tasks[id].suspension
  -- The rollback must stop the invoked children, which a stored task may name only in its suspension.
  if suspension and entry[ENTRY.VERSION] >= RULE.INVOKED_BY_SUSPENSION then
    for _, event in ipairs(suspension[SUSPENSION.FOR_EVENTS]) do
      local child_id = string.match(event, "^taskmesh:child:(.+)")
      if child_id then old_steps.append_marker(entry, id, "invoked", child_id) end
    end
  end
  old_steps.append_marker(entry, id, "rollback")
end

-- Call it after a task was revived. A rollback must replay the errors that the handler received, or it would not reach
-- the same steps.
function old_steps.mark_retry(entry, id, repeats_failed_steps)
  if rollback_phase(tasks[id]) == ROLLBACK_PHASE.ACTIVE then
    old_steps.append_marker(entry, id, "continued")
  elseif repeats_failed_steps and steps.is_old_workflow(id) then
    old_steps.append_marker(entry, id, "rerun")
  end
end

-- Call it before the records from a position on are discarded. Returns the position of a marker that must stay,
-- if a finished rollback would look active without it.
local function rewind_rollback(entry, id, from)
  if not rollback_phase(tasks[id]) then return nil end
  local has_undos, is_active, closing_position = false, false, nil
  for at = 1, steps.count(id) do
    if at >= from and not is_active then break end
    local kind = marker_kind(steps.record_at(id, at))
    if kind == "rolled-back" then
      is_active, closing_position = false, at
    elseif at < from then
      has_undos, is_active = has_undos or kind == "undoable", is_active or kind == "rollback"
    end
  end
  if not is_active then rollbacks.declare(entry, id, has_undos) end
  return closing_position
end

-- The position of the first try, result or wait with this name, or nil. In a workflow, a step begins with the steps
-- that are nested in it.
function old_steps.first_position(entry, id, name, digest)
  local failed, first = STEP_KIND.RUN .. ":taskmesh:failed:1:", nil
  local positions = redis.call(
    "HMGET",
    KEY.STEPS .. id,
    failed .. name,
    failed .. digest,
    STEP_KIND.RUN .. ":" .. name,
    STEP_KIND.SLEEP .. ":" .. name,
    STEP_KIND.WAIT .. ":" .. name
  )
  for _, found in ipairs(positions) do
    if found then first = math.min(first or math.huge, tonumber(found)) end
  end
  if entry[ENTRY.VERSION] < RULE.NESTED_STEPS or not steps.is_old_workflow(id) then return first end
  for at = 1, first or steps.count(id) do
    local record = steps.record_at(id, at)
    local step = string.gsub(record[STEP.NAME], "^taskmesh:failed:1:", "")
    if record[STEP.KIND] == STEP_KIND.RUN and string.sub(step, 1, #name + 1) == name .. "/" then return at end
  end
  return first
end

-- Discards the records from a position on, except events, notices, the markers of undone steps and links to shared
-- children. Queued events move up, in order, into the slots of discarded waits that had timed out.
function old_steps.discard(entry, id, from)
  if dump then save_data_image(id, tasks[id], true) end
  local closing_position = rewind_rollback(entry, id, from)
  local usage, kept, unqueued, last_slots = USAGE { STEPS = 0, STEP_BYTES = 0, EVENTS = 0, EVENT_BYTES = 0 }, {}, {}, {}
  for at = 1, steps.count(id) do
    local record = steps.record_at(id, at)
    local kind = record[STEP.KIND]
    if at < from then
      steps.charge(usage, record)
    else
      redis.call("HDEL", KEY.STEPS .. id, at, kind .. ":" .. record[STEP.NAME])
      if
        kind == STEP_KIND.EVENT
        or kind == STEP_KIND.LINK
        or (entry[ENTRY.VERSION] >= RULE.KEPT_NOTICES and marker_kind(record) == "notice")
        or (entry[ENTRY.VERSION] >= RULE.UNDOS and marker_kind(record) == "undone")
        or at == closing_position
      then
        kept[#kept + 1] = record
      end
      if kind == STEP_KIND.EVENT and not record[STEP.SLOT] then unqueued[record[STEP.NAME]] = true end
    end
  end
  -- A record with a newer fence keeps a worker from continuing a suspended run that it has in memory.
  local name = string.format("taskmesh:retried:%.0f:%d", entry[ENTRY.INDEX], from)
  kept[#kept + 1] = new_marker(entry, name)
  for _, record in ipairs(kept) do
    local sent_name = record[STEP.SENT_NAME]
    if sent_name then
      steps.assign_slot(id, record, last_slots[sent_name] or 0, unqueued)
      last_slots[sent_name] = record[STEP.SLOT]
    end
    steps.charge(usage, record)
    steps.append(id, usage, record)
  end
end
