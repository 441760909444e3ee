-- Maintains the history of a task's ended attempts.
--- @defines record_attempt, truncate_utf8

-- Truncates text to `max` bytes without splitting a character.
local function truncate_utf8(text, max)
  while bit.band(string.byte(text, max + 1) or 0, 192) == 128 do
    max = max - 1
  end
  return string.sub(text, 1, max)
end

-- Records how the running attempt ended, the entry that ended it and, for a failure, its stack. Returns the
-- attempt before it, if any.
local record_attempt
do
  local MAX_ATTEMPTS = 20
  -- This many distinct stacks are stored in full. Older ones are truncated.
  local MAX_FULL_STACKS, SHORT_STACK_BYTES = 3, 1024

  -- Most handlers fail the same way repeatedly, so a repeated stack is stored only with its last attempt.
  local function compact_stacks(history, stack)
    local next_stack, distinct = stack, 1
    for i = #history, 1, -1 do
      local stored = history[i][ATTEMPT.STACK]
      if stored == next_stack then
        history[i][ATTEMPT.STACK] = SAME_AS_NEXT
      elseif stored and stored ~= SAME_AS_NEXT then
        next_stack, distinct = stored, distinct + 1
        if distinct > MAX_FULL_STACKS then history[i][ATTEMPT.STACK] = truncate_utf8(stored, SHORT_STACK_BYTES) end
      end
    end
  end

  function record_attempt(state, finished_at, outcome, message, index, stack)
    local history = state[HISTORY] ~= "" and cmsgpack.unpack(state[HISTORY]) or {}
    if #history >= MAX_ATTEMPTS then table.remove(history, 1) end
    if stack == "" then stack = nil end
    if stack then compact_stacks(history, stack) end
    history[#history + 1] = ATTEMPT {
      NUMBER = state[ATTEMPTS],
      WORKER = state[WORKER],
      FENCE = state[FENCE],
      STARTED_AT = state[STARTED_AT],
      FINISHED_AT = finished_at,
      OUTCOME = outcome,
      MESSAGE = message,
      ENDED_INDEX = index,
      STACK = stack,
    }
    state[HISTORY] = cmsgpack.pack(history)
    state.ended = { state[ATTEMPTS], outcome, message } -- for watchers, see events.lua
    return history[#history - 1]
  end
end
