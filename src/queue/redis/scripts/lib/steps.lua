-- The steps and events of a task: one append-only hash. step-reader.ts decodes the same records.
--   <position>     a record, from 1: MessagePack {log index, log time, kind, name, fence, attempt,
--                  duration or -1, value, 1 if it is reserved (optional)}. A queued event continues with
--                  {the name that it was sent with, its ID or "", the number of its slot}.
--   <kind>:<name>  the position of that record
--   usage          MessagePack {steps, their bytes, events, their bytes}, followed if needed by the same
--                  four for reserved records, and by two for links
--   id:<name>\1<event ID>, last:<name>
--                  the slot of a queued event, and of the latest one of a name
--   lookups        the number of those fields, plus this one
-- The slots of an event name are "<name>", "<name>#2" and so on, which are also the names of a workflow's waits.
-- A link (see adoption.lua) has a submitted ID as its name, the task that it resolves to as its value, and
-- the submission's sequence in place of the fence, negated if it added no child. ADOPTED indexes the links.
-- Records never change, so the hash as of an earlier log index is a prefix of the current one. Only a retry
-- from a step removes records, and it saves a before-image.
--- @include "keys.lua"
local STEP_SLEEP, STEP_WAIT, STEP_EVENT = 2, 3, 4 -- mesh.v1.StepKind, and a delivered event
local STEP_INDEX, STEP_AT, STEP_KIND, STEP_NAME, STEP_DURATION, STEP_VALUE = 1, 2, 3, 4, 7, 8
local STEP_RUN, STEP_LINK = 1, 5
local STEP_FENCE, STEP_RESERVED = 5, 9
local steps = { SENT_NAME = 10, EVENT_ID = 11, SLOT = 12 }

function steps.usage(id)
  local packed = redis.call("HGET", STEPS .. id, "usage")
  return packed and cmsgpack.unpack(packed) or { 0, 0, 0, 0 }
end

function steps.totals(usage)
  local count, bytes = 0, 0
  for at = 1, #usage, 2 do count, bytes = count + usage[at], bytes + usage[at + 1] end
  return count, bytes
end

function steps.count(id)
  return (steps.totals(steps.usage(id)))
end

function steps.position(id, kind, name)
  return redis.call("HGET", STEPS .. id, kind .. ":" .. name)
end

-- Returns the packed record, or false.
function steps.find(id, kind, name)
  local position = steps.position(id, kind, name)
  return position and redis.call("HGET", STEPS .. id, position)
end

function steps.is_workflow(id)
  return steps.position(id, STEP_RUN, "taskmesh:workflow")
end

-- When a sleep ends or a wait times out; false if it has no record or no time limit.
function steps.deadline(id, kind, name)
  local packed = steps.find(id, kind, name)
  local record = packed and cmsgpack.unpack(packed)
  return record and record[STEP_DURATION] >= 0 and record[STEP_AT] + record[STEP_DURATION]
end

-- Names a queued event after the first slot above `slot` that has no event, is not in the set `taken`, and whose wait
-- had not timed out when the event arrived.
function steps.assign_slot(id, event, slot, taken)
  local name
  repeat
    slot = slot + 1
    name = event[steps.SENT_NAME] .. (slot > 1 and "#" .. slot or "")
  until not taken[name] and not steps.position(id, STEP_EVENT, name)
    and event[STEP_AT] < (steps.deadline(id, STEP_WAIT, name) or math.huge)
  event[STEP_NAME], event[steps.SLOT] = name, slot
end

-- Counts a record in a usage array. Returns the position of the count that it incremented.
function steps.charge(usage, record)
  local at = record[STEP_KIND] == STEP_EVENT and 3 or 1
  if record[STEP_RESERVED] == 1 then at = at + 4 end
  if record[STEP_KIND] == STEP_LINK then at = 9 end
  for slot = #usage + 1, at + 1 do usage[slot] = 0 end
  local bytes = #record[STEP_NAME] + #record[STEP_VALUE] + #(record[steps.EVENT_ID] or "")
  usage[at], usage[at + 1] = usage[at] + 1, usage[at + 1] + bytes
  return at
end

-- Whether an SDK stored the record to report that a replay may have repeated or skipped work.
function steps.is_notice(record)
  return record[STEP_KIND] == STEP_RUN and string.find(record[STEP_NAME], "^taskmesh:notice:")
end

-- The usage must include the record.
function steps.append(id, usage, record)
  local position = tostring((steps.totals(usage)))
  redis.call("HSET", STEPS .. id, "usage", cmsgpack.pack(usage), position, cmsgpack.pack(record),
    record[STEP_KIND] .. ":" .. record[STEP_NAME], position)
  if record[STEP_KIND] == STEP_LINK then
    redis.call("ZADD", ADOPTED .. id, "NX", record[STEP_FENCE], record[STEP_VALUE])
  elseif steps.is_notice(record) then
    -- Not in the ledger, because a leader of release 0.3 does not maintain it.
    redis.call("ZADD", NOTICED, record[STEP_AT], id)
  elseif record[steps.SLOT] then
    local name, event_id, slot = unpack(record, steps.SENT_NAME, steps.SLOT)
    local added = redis.call("HSET", STEPS .. id, "id:" .. name .. "\1" .. event_id, slot, "last:" .. name, slot)
    redis.call("HSET", STEPS .. id, "lookups", (redis.call("HGET", STEPS .. id, "lookups") or 1) + added)
  end
end

-- The records up to a log index, as a snapshot stores them; "" if there are none.
function steps.export(id, index)
  local records = {}
  for position = 1, steps.count(id) do
    local record = cmsgpack.unpack(redis.call("HGET", STEPS .. id, position))
    if record[STEP_INDEX] > index then break end
    records[position] = record
  end
  return #records > 0 and cmsgpack.pack(records) or ""
end

function steps.import(id, exported)
  local usage = { 0, 0, 0, 0 }
  for _, record in ipairs(cmsgpack.unpack(exported)) do
    steps.charge(usage, record)
    steps.append(id, usage, record)
  end
end
