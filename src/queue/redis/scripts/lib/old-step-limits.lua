-- The limits of a task's steps and events before the rule MANY_RECORDS. See old-formats/rules.ts.
--- @defines old_step_limits

local function old_step_limits(entry)
  local has_many_events = entry[ENTRY.VERSION] >= RULE.MANY_EVENTS
  local has_large_steps = entry[ENTRY.VERSION] >= RULE.LARGE_STEPS
  return USAGE {
    STEPS = 10000,
    STEP_BYTES = has_large_steps and 67108864 or 8388608,
    EVENTS = has_many_events and 10000 or 1000,
    EVENT_BYTES = has_many_events and 8388608 or 4194304,
    RESERVED_STEPS = 40000,
    RESERVED_STEP_BYTES = 16777216,
    RESERVED_EVENTS = 40000,
    RESERVED_EVENT_BYTES = has_large_steps and 33554432 or 8388608,
  }
end
