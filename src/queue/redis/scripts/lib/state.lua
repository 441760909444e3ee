-- The run state of a task, packed into one string. struct packs and unpacks it in half the time of a MessagePack
-- array. records/state-layout.ts declares the fields (STATUS, FENCE and so on).
--- @uses keys.lua: KEY
--- @defines FINISHED_INDEX, STATUS_INDEX, has_fence, pack_state, queue_of, read_state, result_of, unpack_state

-- MessagePack follows the fields of a suspended or listed task: `state.suspension` (a SUSPENSION or false), and then
-- `state.listing` (a LISTING) if it is listed.
local function pack_state(state)
  local trailer = state.listing and cmsgpack.pack(state.suspension or false, state.listing)
    or state.suspension and cmsgpack.pack(state.suspension)
  -- Lua hashes every string that it creates, so appending the trailer afterwards would double the cost.
  return struct.pack(STATE_WITH_TRAILER_FORMAT, STATE_VALUES(state), trailer or "")
end

local function unpack_state(value)
  local state = { STATE_SLOTS, struct.unpack(STATE_FORMAT, value) }
  local rest = state[STATE_FIELD_COUNT + 1] -- struct.unpack also returns where it stopped
  if rest <= #value then
    local suspension, listing = cmsgpack.unpack(string.sub(value, rest))
    state.suspension, state.listing = suspension or nil, listing
  end
  return state
end

-- Returns a task's stored state and its bytes, or false if it does not exist.
local function read_state(id)
  local stored = redis.call("GET", KEY.STATE .. id)
  return stored and unpack_state(stored), stored
end

local STATUS_INDEX = {
  [SCHEDULED] = KEY.SCHEDULED,
  [RUNNING] = KEY.RUNNING,
  [COMPLETED] = KEY.COMPLETED,
  [DEAD] = KEY.DEAD,
  [CANCELLED] = KEY.CANCELLED,
}

-- Finished tasks by finish time, for retention. See upkeep-commands.lua.
local FINISHED_INDEX = {
  [COMPLETED] = KEY.ENDED_COMPLETED,
  [DEAD] = KEY.ENDED_DEAD,
  [CANCELLED] = KEY.ENDED_CANCELLED,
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
  return redis.call("GET", KEY.RESULT_OF .. id) or "null"
end

-- Whether a report with this fence takes effect, as in state/assignment-rules.ts.
local function has_fence(state, fence)
  return state and state[STATUS] == RUNNING and state[FENCE] == fence
end
