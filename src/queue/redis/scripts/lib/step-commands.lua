-- RecordSteps, and the part of Release that suspends a task.
--- @include "steps.lua"

-- As in apply-outcome.ts.
local STORED, REPEATED, TOO_LATE, NO_TASK, OVER_LIMIT = 0, 1, 2, 3, 4
-- The values of STEP_LIMITS, in the order of a usage array (see steps.lua). They affect what an entry means, so
-- a change needs a mesh version.
local LIMITS = { 10000, 8388608, 10000, 8388608, 40000, 16777216, 40000, 8388608 }
local LIMITS_BEFORE_VERSION_6 = { 10000, 8388608, 1000, 4194304, 40000, 16777216, 40000, 8388608 }
-- Added to the step kind of a reserved write, as in command-encoder.ts.
local RESERVED_KIND = 16

local function store_record(entry, id, record)
  local limits = entry[ENTRY_VERSION] >= 6 and LIMITS or LIMITS_BEFORE_VERSION_6
  local usage = steps.usage(id)
  local at = steps.charge(usage, record)
  if usage[at] > limits[at] or usage[at + 1] > limits[at + 1] then return OVER_LIMIT end
  steps.append(id, usage, record)
  return STORED
end

-- An event without an ID repeats any earlier one of its name.
local function is_repeated(id, name, event_id)
  if event_id and event_id ~= "" then return redis.call("HGET", STEPS .. id, "id:" .. name .. "\1" .. event_id) end
  return steps.position(id, STEP_EVENT, name) or redis.call("HGET", STEPS .. id, "last:" .. name)
end

-- Stores an event and wakes the task if it waits for it. A dead task accepts events, for use after a retry.
local function deliver_event(entry, id, name, value, reserved, event_id)
  local state = tasks[id]
  if not state then return NO_TASK end
  if is_repeated(id, name, event_id) then return REPEATED end
  if state[STATUS] == COMPLETED or state[STATUS] == CANCELLED then return TOO_LATE end
  local event = { entry[1], entry[2], STEP_EVENT, name, 0, 0, -1, value, reserved }
  if event_id and (event_id ~= "" or steps.is_workflow(id)) then
    event[STEP_RESERVED], event[steps.SENT_NAME], event[steps.EVENT_ID] = 0, name, event_id
    -- The slots up to the latest event stay closed, so each is examined once.
    steps.assign_slot(id, event, tonumber(redis.call("HGET", STEPS .. id, "last:" .. name)) or 0, {})
  end
  local verdict = store_record(entry, id, event)
  -- A reserved event wakes the task even if it exceeds the limit, or the task would wait forever.
  if (verdict ~= STORED and not reserved) or not state.suspension then return verdict end
  for _, awaited in ipairs(state.suspension[FOR_EVENTS]) do
    if awaited == event[STEP_NAME] then
      resume(entry, id)
      break
    end
  end
  return verdict
end

local function write_step(entry, id, fence, kind, name, duration, value, event_id)
  local reserved = kind > RESERVED_KIND and 1 or nil
  if reserved then kind = kind - RESERVED_KIND end
  if kind == STEP_WAIT and fence == 0 then
    return deliver_event(entry, id, name, value, reserved, event_id ~= 0 and event_id)
  end
  local state = tasks[id]
  if not has_fence(state, fence) then return TOO_LATE end
  if steps.position(id, kind, name) then return REPEATED end
  -- If the event has already arrived, no wait is needed and it cannot time out.
  if kind == STEP_WAIT and steps.position(id, STEP_EVENT, name) then return REPEATED end
  local record = { entry[1], entry[2], kind, name, fence, state[ATTEMPTS], duration, value, reserved }
  return store_record(entry, id, record)
end

-- RecordSteps: stores steps and events, and reports a verdict for each.
-- command: kind, items (id, fence, step kind, name, duration or -1, value, StepWrite.event_id or 0)
local function record_steps(entry, command)
  local items = command[2]
  for i = 1, #items, 7 do report(entry, OUTCOME.STEP_VERDICTS, write_step(entry, unpack(items, i, i + 6))) end
end

transitions[90], strides[90] = record_steps, 7

-- The end of the earliest wait; math.huge if none has a time limit.
local function wake_time(entry, id, snooze_ms, sleeps, events)
  local wake_at = snooze_ms >= 0 and entry[2] + snooze_ms or math.huge
  for _, name in ipairs(sleeps) do wake_at = math.min(wake_at, steps.deadline(id, STEP_SLEEP, name) or 0) end
  for _, name in ipairs(events) do
    if steps.position(id, STEP_EVENT, name) then return 0 end
    wake_at = math.min(wake_at, steps.deadline(id, STEP_WAIT, name) or math.huge)
  end
  return wake_at
end

-- The waits are checked in log order, so a wake-up cannot be lost while the task is being suspended.
local function suspend_one(entry, id, fence, snooze_ms, for_children, sleeps, events)
  local state = tasks[id]
  if not has_fence(state, fence) then return report(entry, OUTCOME.STALE, id) end
  record_attempt(state, entry[2], ATTEMPT_SUSPENDED, "", entry[1])
  state[ATTEMPTS], state[ERROR] = math.max(0, state[ATTEMPTS] - 1), ""
  -- The run did not crash its worker. Without this reset, a long job would be marked dead after unrelated losses.
  state[LOSSES], state[LAPSES] = 0, 0
  local wake_at = wake_time(entry, id, snooze_ms, sleeps, events)
  if wake_at <= entry[2] then return resume(entry, id) end
  if for_children ~= 0 then
    local has_open = for_children == ALL_DESCENDANTS and has_open_descendants or has_open_children
    if not has_open(family_of(state, true)) then return resume(entry, id) end
    -- The turn of an ordered key passes only to direct children.
    if for_children == ALL_DESCENDANTS then
      children.yield_keys(entry, { [PARENT] = id, [PARENT_SEQUENCE] = state[SEQUENCE] })
    end
    release_key(entry, state) -- its children may have the same ordered key
  end
  local is_timed = wake_at < math.huge
  state[STATUS], state[RUN_AT] = SCHEDULED, is_timed and wake_at or entry[2]
  state.suspension = { is_timed and 1 or 0, for_children, sleeps, events }
  mark_changed(entry, id)
  if is_timed then report(entry, OUTCOME.WAKE_TIMES, wake_at) end
end

-- Suspend: ends running attempts without counting them. Each task is scheduled until one of its waits ends.
-- command: kind, items (id, fence, snooze or -1, 0 or the relatives to wait for, {sleep, …}, {event, …})
local function suspend(entry, command)
  local items = command[2]
  for i = 1, #items, 6 do suspend_one(entry, unpack(items, i, i + 5)) end
end

transitions[91], strides[91] = suspend, 6
