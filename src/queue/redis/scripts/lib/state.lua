-- The run state of a task, packed into one string. run-state.ts reads the same layout. struct packs and unpacks
-- it in half the time of a MessagePack array.
--- @include "keys.lua"
local LAYOUT = ">BI4I4ddddHc0I4c0Hc0I4c0Hc0I4c0I4c0dI4c0I4"
local STATUS, ATTEMPTS, LOSSES = 1, 2, 3
local RUN_AT, STARTED_AT, FINISHED_AT = 4, 5, 6
local FENCE = 7
-- Decimal text for ZADD. Formatting a number would cost 1 us on every move.
local SEQUENCE = 8
-- "<priority>:<queue>"
local LANE = 9
local WORKER = 10
-- TaskDefinition in protobuf, opaque here. Large data is stored in a separate key.
local DEFINITION = 11
-- JSON text, or "" for none. ELSEWHERE, which cannot start JSON, means that it is in a separate key.
local RESULT, ELSEWHERE = 13, "\1"
-- TaskError in protobuf, "" for none. Its stack is in the history, and ELSEWHERE here.
local ERROR = 12
-- Ended attempts except a completed one, oldest first, in MessagePack; "" for none.
local HISTORY = 14
-- Index of the entry that last changed the task. No entry at or before it changes the state again.
local CHANGED = 15
-- LAPSES counts leases that expired while the node stayed alive. LOSSES counts lost attempts, which the task
-- may have caused. For field 16, see options.lua.
local LAPSES = 17
-- A suspended task has MessagePack after these fields, unpacked as `state.suspension`:
-- {1 if it resumes at RUN_AT, 0 or the relatives that it waits for, {sleep, …}, {event, …}}.
local IS_TIMED, FOR_CHILDREN, FOR_SLEEPS, FOR_EVENTS = 1, 2, 3, 4
local DIRECT_CHILDREN, ALL_DESCENDANTS = 1, 2

local function pack_state(s)
  local packed = struct.pack(LAYOUT, s[1], s[2], s[3], s[4], s[5], s[6], s[7], #s[8], s[8], #s[9], s[9],
    #s[10], s[10], #s[11], s[11], #s[12], s[12], #s[13], s[13], #s[14], s[14], s[15], #s[16], s[16],
    s[17])
  return s.suspension and packed .. cmsgpack.pack(s.suspension) or packed
end

local function unpack_state(value)
  local state = { struct.unpack(LAYOUT, value) }
  local rest = state[LAPSES + 1] -- struct.unpack also returns where it stopped
  if rest <= #value then state.suspension = cmsgpack.unpack(string.sub(value, rest)) end
  return state
end

-- mesh.v1.TaskStatus
local SCHEDULED, PENDING, RUNNING, COMPLETED, DEAD, CANCELLED = 1, 2, 3, 4, 6, 7
-- mesh.v1.AttemptOutcome
local ATTEMPT_TIMED_OUT, ATTEMPT_LOST, ATTEMPT_CANCELLED, ATTEMPT_LAPSED, ATTEMPT_SUSPENDED = 3, 4, 6, 7, 8

local STATUS_INDEX = {
  [SCHEDULED] = PREFIX .. "scheduled",
  [RUNNING] = PREFIX .. "running",
  [COMPLETED] = PREFIX .. "completed",
  [DEAD] = PREFIX .. "dead",
  [CANCELLED] = PREFIX .. "cancelled",
}

-- Finished tasks by finish time, for retention. See upkeep-commands.lua.
local ENDED_INDEX = {
  [COMPLETED] = PREFIX .. "ended:completed",
  [DEAD] = PREFIX .. "ended:dead",
  [CANCELLED] = PREFIX .. "ended:cancelled",
}

local function has_fence(state, fence)
  return state and state[STATUS] == RUNNING and state[FENCE] == fence
end
