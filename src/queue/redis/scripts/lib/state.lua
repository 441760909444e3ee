-- The run state of a task, packed into one string. struct packs and unpacks it in half the time of a MessagePack
-- array. records/state-layout.ts declares the fields (STATUS, FENCE and so on), and script.ts inserts them.
--- @include "keys.lua"
--- @state-fields
-- Marks a result in a separate key, or an error's stack in the history. It cannot start JSON.
local STORED_SEPARATELY = "\1"
-- A suspended task has MessagePack after the fields, unpacked as `state.suspension`:
-- {1 if it resumes at RUN_AT, 0 or the relatives that it waits for, {sleep, …}, {event, …}}.
local IS_TIMED, FOR_CHILDREN, FOR_SLEEPS, FOR_EVENTS = 1, 2, 3, 4
local DIRECT_CHILDREN, ALL_DESCENDANTS, BLOCKING_CHILDREN = 1, 2, 3
-- A listed task has a second value there, `state.listing`; see listing.lua. The first is then false unless it is
-- suspended.

local function pack_state(state)
  local packed = struct.pack(STATE_FORMAT, STATE_VALUES(state))
  if state.listing then return packed .. cmsgpack.pack(state.suspension or false, state.listing) end
  return state.suspension and packed .. cmsgpack.pack(state.suspension) or packed
end

local function unpack_state(value)
  local state = { struct.unpack(STATE_FORMAT, value) }
  local rest = state[STATE_FIELD_COUNT + 1] -- struct.unpack also returns where it stopped
  if rest <= #value then
    local suspension, listing = cmsgpack.unpack(string.sub(value, rest))
    state.suspension, state.listing = suspension or nil, listing
  end
  return state
end

-- Returns a task's stored state and its bytes, or false if it does not exist.
local function read_state(id)
  local stored = redis.call("GET", STATE .. id)
  return stored and unpack_state(stored), stored
end

-- The position of an entry's mesh version. An entry always follows the rules of that version, so a replay of an older
-- log reaches the same state.
local ENTRY_VERSION = 4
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
local FINISHED_INDEX = {
  [COMPLETED] = PREFIX .. "ended:completed",
  [DEAD] = PREFIX .. "ended:dead",
  [CANCELLED] = PREFIX .. "ended:cancelled",
}

local queue_of
do
  local queues = {} -- by lane
  function queue_of(lane)
    local queue = queues[lane] or string.match(lane, ":(.*)$")
    queues[lane] = queue
    return queue
  end
end

-- The result of a completed task. A snapshot may lack a large one that the log removes later.
local function result_of(id, state)
  if state[RESULT] ~= STORED_SEPARATELY then return state[RESULT] end
  return redis.call("GET", RESULT_OF .. id) or "null"
end

-- Whether a report with this fence takes effect, as in state/assignment-rules.ts.
local function has_fence(state, fence)
  return state and state[STATUS] == RUNNING and state[FENCE] == fence
end
