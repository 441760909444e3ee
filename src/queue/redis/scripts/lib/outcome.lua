-- Collects the results of an entry that the leader needs. apply-outcome.ts reads the same fields.
--- @include "working-set.lua"
local OUTCOME = {
  DUPLICATES = 2, STALE = 3, CANCELLED = 4, RETRIED = 5, PROMOTED = 6, CONTRADICTIONS = 7, SETTLING = 8,
  RELEASED_KEYS = 9, STEP_VERDICTS = 10, WAKE_TIMES = 11, VARIABLE_WRITES = 12, TRANSACTIONS = 13, EVICTED = 14,
}
local outcomes = {}

-- Reduces OUTCOME.PROMOTED to the tasks that are still pending after the whole entry, and adds their states. A
-- later command in the entry may have cancelled one.
local function close_outcome(entry)
  if not entry.outcome then return end
  local pending, is_listed = {}, {}
  for _, id in ipairs(entry.outcome[OUTCOME.PROMOTED]) do
    local state = tasks[id]
    if state and state[STATUS] == PENDING and not is_listed[id] then
      pending[#pending + 1], is_listed[id] = { id, pack_state(state) }, true
    end
  end
  entry.outcome[OUTCOME.PROMOTED] = pending
end

-- The outcome is created on first use, because most entries have nothing to report.
local function report(entry, list, value)
  if not entry.outcome then
    entry.outcome = { entry[1], {}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {} }
    outcomes[#outcomes + 1] = entry.outcome
  end
  local values = entry.outcome[list]
  values[#values + 1] = value
end

-- Makes a suspended task pending, at its original place in the queue.
local function resume(entry, id)
  tasks[id][STATUS], tasks[id][RUN_AT] = PENDING, entry[2]
  mark_changed(entry, id)
  report(entry, OUTCOME.PROMOTED, id)
end
