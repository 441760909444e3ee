-- Loads and saves the record of the dump in progress around each batch of entries. dump-begin.lua creates it,
-- and dump-next.lua advances it.
--- @uses clock.lua: clock_ms
--- @uses keys.lua: KEY
--- @uses ledger.lua: ledger
--- @uses state.lua: STATUS_INDEX
--- @defines SET_OF_STAGE, STAGE, STAGE_OF, close_dump, dump, is_dump_changed, open_dump

local STAGE = {
  KEYS = 1,
  KEPT_KEYS = 2, -- idempotency keys, then the before-images of changed ones
  PENDING = 3,
  RUNNING = 4,
  SCHEDULED = 5,
  DEAD = 6,
  CANCELLED = 7,
  COMPLETED = 7.5, -- the nodes of two releases can share the record, so a stage keeps its number
  IMAGES = 8,
  END = 9,
}
local STAGE_OF = {
  [PENDING] = STAGE.PENDING,
  [RUNNING] = STAGE.RUNNING,
  [SCHEDULED] = STAGE.SCHEDULED,
  [DEAD] = STAGE.DEAD,
  [CANCELLED] = STAGE.CANCELLED,
  [COMPLETED] = STAGE.COMPLETED,
}
local SET_OF_STAGE = {
  [STAGE.RUNNING] = STATUS_INDEX[RUNNING],
  [STAGE.SCHEDULED] = STATUS_INDEX[SCHEDULED],
  [STAGE.DEAD] = STATUS_INDEX[DEAD],
  [STAGE.CANCELLED] = STATUS_INDEX[CANCELLED],
  [STAGE.COMPLETED] = STATUS_INDEX[COMPLETED],
}
local DUMP_FIELDS = {
  "index",
  "stage",
  "lane",
  "after",
  "images",
  "keys",
  "bytes",
  "max_bytes",
  "deadline_ms",
  "max_sequence",
}

local dump -- fields of the dump in progress, all numbers except the lane
local is_dump_changed = false

local function open_dump()
  local values = ledger.unchecked("HMGET", KEY.DUMP, unpack(DUMP_FIELDS))
  if not values[1] then return end
  dump = {}
  for i, field in ipairs(DUMP_FIELDS) do
    dump[field] = field == "lane" and values[i] or tonumber(values[i])
  end
end

-- Saves the dump's counters. Ends the dump if its lease has expired or it needs too much memory.
local function close_dump()
  if not dump then return end
  if (dump.deadline_ms or 0) <= clock_ms() or dump.bytes > dump.max_bytes then
    redis.call("UNLINK", KEY.DUMP, KEY.DUMP_IMAGES, KEY.DUMP_DATA, KEY.DUMP_KEYS)
  elseif is_dump_changed then
    redis.call("HSET", KEY.DUMP, "images", dump.images, "keys", dump.keys, "bytes", dump.bytes)
  end
end
