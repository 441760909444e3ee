-- The facts and events of a task: one append-only hash. step-records.ts decodes the same records.
--   <position>     a STEP record, from 1
--   <kind>:<name>  the position of that record
--   usage          a USAGE record
--   id:<name>\1<event ID>, last:<name>
--                  the slot of a queued event, and of the latest one of a name
--   facts          present if there is a fact. Otherwise the rules of old-steps.lua apply.
--   value:<position>
--                  the large value of a fact, so that the journal can be read without it
--   lookups        the number of the fields from id: on, plus this one
-- The slots of an event name are "<name>", "<name>#2" and so on.
-- A link (see adoption.lua) has a submitted ID as its name, the task that it resolves to as its value, and
-- the submission's sequence in place of the fence, negated if it added no child. ADOPTED indexes the links.
-- Records never change, so the hash as of an earlier log index is a prefix of the current one. Only
-- old-steps.lua removes records, and it saves a before-image.
--- @uses keys.lua: KEY
--- @defines steps

local steps = {}

function steps.usage(id)
  local packed = redis.call("HGET", KEY.STEPS .. id, "usage")
  return packed and cmsgpack.unpack(packed) or USAGE { STEPS = 0, STEP_BYTES = 0, EVENTS = 0, EVENT_BYTES = 0 }
end

function steps.totals(usage)
  local count, bytes = 0, 0
  for at = 1, #usage, TALLY.LENGTH do
    count, bytes = count + usage[at + TALLY.COUNT], bytes + usage[at + TALLY.BYTES]
  end
  return count, bytes
end

function steps.count(id)
  return (steps.totals(steps.usage(id)))
end

function steps.position(id, kind, name)
  return redis.call("HGET", KEY.STEPS .. id, kind .. ":" .. name)
end

function steps.record_at(id, position)
  return (cmsgpack.unpack(redis.call("HGET", KEY.STEPS .. id, position)))
end

-- Returns the packed record, or false.
function steps.find(id, kind, name)
  local position = steps.position(id, kind, name)
  return position and redis.call("HGET", KEY.STEPS .. id, position)
end

function steps.has_facts(id)
  return redis.call("HGET", KEY.STEPS .. id, "facts")
end

function steps.is_old_workflow(id)
  return steps.position(id, STEP_KIND.RUN, "taskmesh:workflow")
end

-- When a sleep ends or a wait times out; false if it has no record or no time limit.
function steps.deadline(id, kind, name)
  local packed = steps.find(id, kind, name)
  local record = packed and cmsgpack.unpack(packed)
  return record and record[STEP.DURATION] >= 0 and record[STEP.AT] + record[STEP.DURATION]
end

-- Names a queued event after the first slot above `slot` that has no event, is not in the set `taken`, and whose wait
-- had not timed out when the event arrived.
function steps.assign_slot(id, event, slot, taken)
  local name
  repeat
    slot = slot + 1
    name = event[STEP.SENT_NAME] .. (slot > 1 and "#" .. slot or "")
  until not taken[name]
    and not steps.position(id, STEP_KIND.EVENT, name)
    and event[STEP.AT] < (steps.deadline(id, STEP_KIND.WAIT, name) or math.huge)
  event[STEP.NAME], event[STEP.SLOT] = name, slot
end

-- Counts a record in a usage array. Returns the position of the count that it incremented.
function steps.charge(usage, record)
  local at = record[STEP.KIND] == STEP_KIND.EVENT and USAGE.EVENTS or USAGE.STEPS
  if record[STEP.RESERVED] == 1 then at = at + (USAGE.RESERVED_STEPS - USAGE.STEPS) end
  if record[STEP.KIND] == STEP_KIND.LINK then at = USAGE.LINKS end
  for slot = #usage + 1, at + TALLY.BYTES do
    usage[slot] = 0
  end
  local bytes = #record[STEP.NAME] + #record[STEP.VALUE] + #(record[STEP.EVENT_ID] or record[STEP.FACT] or "")
  usage[at + TALLY.COUNT], usage[at + TALLY.BYTES] = usage[at + TALLY.COUNT] + 1, usage[at + TALLY.BYTES] + bytes
  return at
end

function steps.set_lookups(id, ...)
  local added = redis.call("HSET", KEY.STEPS .. id, ...)
  if added == 0 then return end
  redis.call("HSET", KEY.STEPS .. id, "lookups", (redis.call("HGET", KEY.STEPS .. id, "lookups") or 1) + added)
end

-- The usage must include the record.
function steps.append(id, usage, record)
  local position = tostring((steps.totals(usage)))
  if record[STEP.KIND] == STEP_KIND.LINK then
    redis.call("ZADD", KEY.ADOPTED .. id, "NX", record[STEP.FENCE], record[STEP.VALUE])
  elseif record[STEP.SLOT] then
    local name, event_id, slot = unpack(record, STEP.SENT_NAME, STEP.SLOT)
    steps.set_lookups(id, "id:" .. name .. "\1" .. event_id, slot, "last:" .. name, slot)
  elseif record[STEP.FACT] and #record[STEP.VALUE] > LIMIT.INLINE_FACT_VALUE_BYTES then
    steps.set_lookups(id, "facts", 1, "value:" .. position, record[STEP.VALUE])
    record[STEP.VALUE] = #record[STEP.VALUE]
  elseif record[STEP.FACT] then
    steps.set_lookups(id, "facts", 1)
  end
  redis.call(
    "HSET",
    KEY.STEPS .. id,
    "usage",
    cmsgpack.pack(usage),
    position,
    cmsgpack.pack(record),
    record[STEP.KIND] .. ":" .. record[STEP.NAME],
    position
  )
end

function steps.new_fact(entry, name, fence, attempt, bytes, value, reserved)
  return STEP {
    INDEX = entry[ENTRY.INDEX],
    AT = entry[ENTRY.AT_MS],
    KIND = STEP_KIND.FACT,
    NAME = name,
    FENCE = fence,
    ATTEMPT = attempt,
    DURATION = -1,
    VALUE = value,
    RESERVED = reserved or 0,
    SENT_NAME = false,
    EVENT_ID = false,
    SLOT = false,
    FACT = bytes,
  }
end

-- Appends a fact of the mesh, which no limit applies to. `fact` is a FACT_TYPE, or the bytes of a whole fact.
function steps.append_fact(entry, id, fact, value)
  local usage = steps.usage(id)
  local name = "mesh:" .. steps.totals(usage)
  local bytes = type(fact) == "number" and "\8" .. string.char(fact) or fact
  local record = steps.new_fact(entry, name, entry[ENTRY.INDEX], 0, bytes, value or "", 1)
  steps.charge(usage, record)
  steps.append(id, usage, record)
end

function steps.value_of(id, position, record)
  if type(record[STEP.VALUE]) == "string" then return record[STEP.VALUE] end
  return redis.call("HGET", KEY.STEPS .. id, "value:" .. position)
end

-- A parent that completes drops its unfinished adopted tasks from ADOPTED, but keeps their links. A snapshot marks
-- those links in their unused duration.
local LINK_DURATION, DROPPED_LINK_DURATION = -1, -2

-- The records up to a log index, as a snapshot stores them; "" if there are none.
function steps.export(id, index)
  local records = {}
  for position = 1, steps.count(id) do
    local record = steps.record_at(id, position)
    if record[STEP.INDEX] > index then break end
    if record[STEP.KIND] == STEP_KIND.LINK and not redis.call("ZSCORE", KEY.ADOPTED .. id, record[STEP.VALUE]) then
      record[STEP.DURATION] = DROPPED_LINK_DURATION
    end
    record[STEP.VALUE] = steps.value_of(id, position, record)
    records[position] = record
  end
  return #records > 0 and cmsgpack.pack(records) or ""
end

-- If the task completed only after the snapshot's index, the log drops its links again.
function steps.import(id, exported, is_completed)
  local usage = USAGE { STEPS = 0, STEP_BYTES = 0, EVENTS = 0, EVENT_BYTES = 0 }
  for _, record in ipairs(cmsgpack.unpack(exported)) do
    local is_dropped = record[STEP.DURATION] == DROPPED_LINK_DURATION
    if is_dropped then record[STEP.DURATION] = LINK_DURATION end
    steps.charge(usage, record)
    steps.append(id, usage, record)
    if is_dropped and is_completed then redis.call("ZREM", KEY.ADOPTED .. id, record[STEP.VALUE]) end
  end
end
