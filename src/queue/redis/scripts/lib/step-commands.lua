-- RecordSteps, and the part of Release that suspends a task.
--- @uses attempt-history.lua: record_attempt
--- @uses commands.lua: strides, transitions
--- @uses dependencies.lua: terminate
--- @uses family.lua: children, old_steps, release_key, rollbacks
--- @uses keys.lua: KEY
--- @uses old-step-limits.lua: old_step_limits
--- @uses options.lua: family_of, has_open_children, has_open_descendants, rollback_phase
--- @uses outcome.lua: mark_changed, report, resume
--- @uses state.lua: has_fence
--- @uses steps.lua: steps
--- @uses stored-progress.lua: forget_progress
--- @uses working-set.lua: tasks

local LIMITS = USAGE {
  STEPS = LIMIT.STEPS,
  STEP_BYTES = LIMIT.STEP_BYTES,
  EVENTS = LIMIT.EVENTS,
  EVENT_BYTES = LIMIT.EVENT_BYTES,
  RESERVED_STEPS = LIMIT.RESERVED_STEPS,
  RESERVED_STEP_BYTES = LIMIT.RESERVED_STEP_BYTES,
  RESERVED_EVENTS = LIMIT.RESERVED_EVENTS,
  RESERVED_EVENT_BYTES = LIMIT.RESERVED_EVENT_BYTES,
}

local function store_record(entry, id, record)
  local limits = LIMITS
  if entry[ENTRY.VERSION] < RULE.MANY_RECORDS then
    --- @include "old-step-limits.lua"
    limits = old_step_limits(entry)
  end
  local usage = steps.usage(id)
  local at = steps.charge(usage, record)
  if usage[at + TALLY.COUNT] > limits[at + TALLY.COUNT] or usage[at + TALLY.BYTES] > limits[at + TALLY.BYTES] then
    return STEP_VERDICT.OVER_LIMIT
  end
  steps.append(id, usage, record)
  return STEP_VERDICT.STORED
end

-- An event without an ID repeats any earlier one of its name.
local function is_repeated(id, name, event_id)
  if event_id and event_id ~= "" then return redis.call("HGET", KEY.STEPS .. id, "id:" .. name .. "\1" .. event_id) end
  return steps.position(id, STEP_KIND.EVENT, name) or redis.call("HGET", KEY.STEPS .. id, "last:" .. name)
end

-- Stores an event and wakes the task if it waits for it. A dead task accepts events, for use after a retry.
local function deliver_event(entry, id, name, value, reserved, event_id)
  local state = tasks[id]
  if not state then return STEP_VERDICT.NO_TASK end
  if is_repeated(id, name, event_id) then return STEP_VERDICT.REPEATED end
  if state[STATUS] == COMPLETED or state[STATUS] == CANCELLED then return STEP_VERDICT.TOO_LATE end
  local event = STEP {
    INDEX = entry[ENTRY.INDEX],
    AT = entry[ENTRY.AT_MS],
    KIND = STEP_KIND.EVENT,
    NAME = name,
    FENCE = 0,
    ATTEMPT = 0,
    DURATION = -1,
    VALUE = value,
    RESERVED = reserved,
  }
  if event_id and (event_id ~= "" or steps.is_old_workflow(id)) then
    event[STEP.RESERVED], event[STEP.SENT_NAME], event[STEP.EVENT_ID] = 0, name, event_id
    -- The slots up to the latest event stay closed, so each is examined once.
    steps.assign_slot(id, event, tonumber(redis.call("HGET", KEY.STEPS .. id, "last:" .. name)) or 0, {})
  end
  local verdict = store_record(entry, id, event)
  -- A reserved event wakes the task even if it exceeds the limit, or the task would wait forever.
  if (verdict ~= STEP_VERDICT.STORED and not reserved) or not state.suspension then return verdict end
  local label = state.suspension[SUSPENSION.FOR_CHILD_IDS] and name or event[STEP.NAME]
  for _, awaited in ipairs(state.suspension[SUSPENSION.FOR_EVENTS]) do
    if awaited == label then
      resume(entry, id)
      break
    end
  end
  return verdict
end

-- An attempt has at most one STOPPED fact, so no limit applies to that. It is accepted until the next
-- attempt starts, because a run can turn out to have broken a rule only after it was suspended.
local function write_stop(entry, id, record)
  local state, usage = tasks[id], steps.usage(id)
  local may_stop = state[STATUS] == RUNNING or state[STATUS] == PENDING or state.suspension
  if state[FENCE] ~= record[STEP.FENCE] or not may_stop then return STEP_VERDICT.TOO_LATE end
  if steps.position(id, STEP_KIND.FACT, record[STEP.NAME]) then return STEP_VERDICT.REPEATED end
  steps.charge(usage, record)
  steps.append(id, usage, record)
  if state.suspension then resume(entry, id) end
  return STEP_VERDICT.STORED
end

local function write_fact(entry, id, record, declares_rollback)
  if steps.position(id, STEP_KIND.FACT, record[STEP.NAME]) then return STEP_VERDICT.REPEATED end
  local verdict = store_record(entry, id, record)
  if declares_rollback and verdict == STEP_VERDICT.STORED and not rollback_phase(tasks[id]) then
    rollbacks.declare(entry, id, true)
  end
  return verdict
end

--- @unpacks STEP_ITEM
local function write_step(entry, id, fence, kind, name, duration, value, event_id, fact)
  local reserved = kind > STEP_FLAG.RESERVED and 1 or nil
  if reserved then kind = kind - STEP_FLAG.RESERVED end
  if kind == STEP_KIND.WAIT and fence == 0 then
    return deliver_event(entry, id, name, value, reserved, event_id ~= 0 and event_id)
  end
  local state = tasks[id]
  if not state then return STEP_VERDICT.TOO_LATE end
  local record = fact and steps.new_fact(entry, name, fence, state[ATTEMPTS], fact[FACT_WRITE.BYTES], value, reserved)
  if fact and fact[FACT_WRITE.IS_STOP] then return write_stop(entry, id, record) end
  if not has_fence(state, fence) then return STEP_VERDICT.TOO_LATE end
  if fact then return write_fact(entry, id, record, fact[FACT_WRITE.DECLARES_ROLLBACK]) end
  record = STEP {
    INDEX = entry[ENTRY.INDEX],
    AT = entry[ENTRY.AT_MS],
    KIND = kind,
    NAME = name,
    FENCE = fence,
    ATTEMPT = state[ATTEMPTS],
    DURATION = duration,
    VALUE = value,
    RESERVED = reserved,
  }
  return old_steps.write(entry, id, record, store_record)
end

-- RecordSteps: stores facts and events, and reports a verdict for each.
local function record_steps(entry, command)
  local items = command[COMMAND.ITEMS]
  for i = 1, #items, STEP_ITEM.LENGTH do
    report(entry, OUTCOME.STEP_VERDICTS, write_step(entry, unpack(items, i, i + (STEP_ITEM.LENGTH - 1))))
  end
end

transitions[COMMAND_KIND.RECORD_STEPS], strides[COMMAND_KIND.RECORD_STEPS] = record_steps, STEP_ITEM.LENGTH

-- When a suspended task resumes at the latest; math.huge if its waits have no time limit.
local function wake_time(entry, id, fence, snooze_ms, sleeps, events, journal_waits)
  local wake_at = snooze_ms >= 0 and entry[ENTRY.AT_MS] + snooze_ms or math.huge
  if steps.position(id, STEP_KIND.FACT, string.format("%.0f:stop", fence)) then return 0 end
  if not journal_waits then return math.min(wake_at, old_steps.wake_time(id, sleeps, events)) end
  local has_new_events = #events > 0 and steps.usage(id)[USAGE.EVENTS] > journal_waits[JOURNAL_WAITS.KNOWN_EVENTS]
  return has_new_events and 0 or wake_at
end

-- The waits are checked in log order, so a wake-up cannot be lost while the task is being suspended.
--- @unpacks SUSPEND_ITEM
local function suspend_one(
  entry,
  id,
  fence,
  snooze_ms,
  for_children,
  sleeps,
  events,
  resets_attempts,
  is_rolled_back,
  journal_waits
)
  local state = tasks[id]
  if not has_fence(state, fence) then return report(entry, OUTCOME.STALE, id) end
  local previous = record_attempt(state, entry[ENTRY.AT_MS], ATTEMPT_OUTCOME.SUSPENDED, "", entry[ENTRY.INDEX])
  -- Further suspensions push a failed attempt out of the history.
  if previous and previous[ATTEMPT.OUTCOME] ~= ATTEMPT_OUTCOME.SUSPENDED then
    forget_progress(id, previous[ATTEMPT.FENCE])
  end
  if is_rolled_back and rollback_phase(state) == ROLLBACK_PHASE.ACTIVE then
    local status = rollbacks.finish(entry, id, journal_waits and journal_waits[JOURNAL_WAITS.IS_FINAL])
    return terminate(entry, id, status, true)
  end
  state[ATTEMPTS], state[ERROR] = math.max(0, state[ATTEMPTS] - 1), ""
  if resets_attempts and entry[ENTRY.VERSION] >= RULE.RESET_ATTEMPTS then state[ATTEMPTS] = 0 end
  -- The run did not crash its worker. Without this reset, a long job would be marked dead after unrelated losses.
  state[LOSSES], state[LAPSES] = 0, 0
  local wake_at = wake_time(entry, id, fence, snooze_ms, sleeps, events, journal_waits)
  if wake_at <= entry[ENTRY.AT_MS] then return resume(entry, id) end
  local suspension = SUSPENSION {
    IS_TIMED = wake_at < math.huge and 1 or 0,
    FOR_CHILDREN = for_children,
    FOR_SLEEPS = sleeps,
    FOR_EVENTS = events,
    FOR_CHILD_IDS = journal_waits and journal_waits[JOURNAL_WAITS.CHILD_IDS] or nil,
    FOR_RETRIES = journal_waits and journal_waits[JOURNAL_WAITS.RETRIES] or nil,
    FAILS_FAST = journal_waits and journal_waits[JOURNAL_WAITS.FAILS_FAST] or nil,
  }
  if for_children ~= 0 then
    local has_open = for_children == RELATIVES.ALL_DESCENDANTS and has_open_descendants or has_open_children
    local family = family_of(state, true)
    local has_failures = family[FAMILY.CHILD_DEAD] + family[FAMILY.CHILD_CANCELLED] > 0
    if not has_open(family) or (suspension[SUSPENSION.FAILS_FAST] and has_failures) then return resume(entry, id) end
    if entry[ENTRY.VERSION] >= RULE.CHILD_EVENTS and children.is_any_finished(id, suspension) then
      return resume(entry, id)
    end
    -- The turn of an ordered key passes only to direct children.
    if for_children == RELATIVES.ALL_DESCENDANTS then
      children.yield_keys(entry, { [FAMILY.PARENT] = id, [FAMILY.PARENT_SEQUENCE] = state[SEQUENCE] })
    end
    release_key(entry, state) -- its children may have the same ordered key
  end
  local is_timed = wake_at < math.huge
  state[STATUS], state[RUN_AT] = SCHEDULED, is_timed and wake_at or entry[ENTRY.AT_MS]
  state.suspension = suspension
  mark_changed(entry, id)
  if is_timed then report(entry, OUTCOME.WAKE_TIMES, wake_at) end
end

-- Suspend: ends running attempts without counting them. Each task is scheduled until one of its waits ends.
local function suspend(entry, command)
  local items = command[COMMAND.ITEMS]
  for i = 1, #items, SUSPEND_ITEM.LENGTH do
    suspend_one(entry, unpack(items, i, i + (SUSPEND_ITEM.LENGTH - 1)))
  end
end

transitions[COMMAND_KIND.SUSPEND], strides[COMMAND_KIND.SUSPEND] = suspend, SUSPEND_ITEM.LENGTH
