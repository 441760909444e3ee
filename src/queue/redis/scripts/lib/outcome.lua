-- Collects the results of an entry that the leader needs, which apply-outcome.ts decodes, and announces its changes.
--- @uses events.lua: record_change
--- @uses state.lua: pack_state, result_of
--- @uses working-set.lua: tasks, touch
--- @defines close_outcome, mark_changed, on_status, outcomes, report, resume

local outcomes = {}
local on_status -- set by apply.lua while any task has a stream

-- Replaces OUTCOME.PROMOTED with the states of the tasks that are still pending after the whole entry. A
-- later command in the entry may have cancelled one.
local function close_outcome(entry)
  if not entry.outcome then return end
  local pending, is_listed = {}, {}
  for _, id in ipairs(entry.outcome[OUTCOME.PROMOTED]) do
    local state = tasks[id]
    if state and state[STATUS] == PENDING and not is_listed[id] then
      state.packed = pack_state(state) -- for the flush, unless the task is touched again
      pending[#pending + 1], is_listed[id] = state.packed, true
    end
  end
  entry.outcome[OUTCOME.PROMOTED] = pending
end

-- The outcome is created on first use, because most entries have nothing to report.
local function report(entry, list, value)
  if not entry.outcome then
    entry.outcome = OUTCOME {
      INDEX = entry[ENTRY.INDEX],
      DUPLICATES = {},
      STALE = {},
      CANCELLED = {},
      RETRIED = {},
      PROMOTED = {},
      CONTRADICTIONS = {},
      SETTLING = {},
      RELEASED_KEYS = {},
      STEP_VERDICTS = {},
      WAKE_TIMES = {},
      VARIABLE_WRITES = {},
      TRANSACTIONS = {},
      EVICTED = {},
      CHECKED_NUMBERS = {},
      NEW_CALLS = {},
      SWEEPS = {},
    }
    outcomes[#outcomes + 1] = entry.outcome
  end
  local values = entry.outcome[list]
  values[#values + 1] = value
end

-- Like touch, but also emits an event. Call it once per transition, after the state has been updated.
local function mark_changed(entry, id)
  touch(entry, id)
  local state, details = tasks[id], nil
  -- A transaction publishes its own notices about the changes that it asks for.
  if state.listing and state[STATUS] ~= RUNNING and (state.is_announced or not entry.is_requested) then
    details = DETAILS {
      EXTERNAL_ID = state.listing[LISTING.EXTERNAL_ID],
      NUMBER = 0,
      PREVIOUS = tonumber(state.previous) or 0,
      RUN_AT = state[RUN_AT],
    }
    if state[STATUS] == COMPLETED then
      details[DETAILS.RESULT], details[DETAILS.TASK] = result_of(id, state), id
    end
    state.is_announced = nil
  end
  record_change(id, state, details)
  if on_status then on_status(id, state) end
end

-- Makes a suspended task pending, at its original place in the queue.
local function resume(entry, id)
  tasks[id][STATUS], tasks[id][RUN_AT] = PENDING, entry[ENTRY.AT_MS]
  mark_changed(entry, id)
  report(entry, OUTCOME.PROMOTED, id)
end
