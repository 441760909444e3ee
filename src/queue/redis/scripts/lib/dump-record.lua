-- Loads and saves the record of the dump in progress around each batch of entries. dump-begin.lua creates it,
-- and dump-next.lua advances it.
--- @include "clock.lua"
--- @include "state.lua"
local STAGE = {
  KEYS = 1, KEPT_KEYS = 2, -- idempotency keys, then the before-images of changed ones
  PENDING = 3, RUNNING = 4, SCHEDULED = 5,
  DEAD = 6, CANCELLED = 7,
  COMPLETED = 7.5, -- older releases share the record, so the other stages keep their numbers
  IMAGES = 8, END = 9,
}
local STAGE_OF = {
  [PENDING] = STAGE.PENDING, [RUNNING] = STAGE.RUNNING, [SCHEDULED] = STAGE.SCHEDULED,
  [DEAD] = STAGE.DEAD, [CANCELLED] = STAGE.CANCELLED, [COMPLETED] = STAGE.COMPLETED,
}
local SET_OF_STAGE = {
  [STAGE.RUNNING] = STATUS_INDEX[RUNNING], [STAGE.SCHEDULED] = STATUS_INDEX[SCHEDULED],
  [STAGE.DEAD] = STATUS_INDEX[DEAD], [STAGE.CANCELLED] = STATUS_INDEX[CANCELLED],
  [STAGE.COMPLETED] = STATUS_INDEX[COMPLETED],
}
local DUMP_FIELDS = {
  "index", "stage", "lane", "after", "images", "keys", "bytes", "max_bytes", "lease_ms", "deadline_ms", "max_sequence",
}

local dump -- fields of the dump in progress, all numbers except the lane
local is_dump_changed = false

-- Ends the dump and deletes its before-images.
local function drop_dump()
  redis.call("UNLINK", DUMP, DUMP_IMAGES, DUMP_DATA, DUMP_KEYS)
  dump = nil
end

-- If the dump's lease is a TTL, its before-images expire a little after it.
local function expire_images(lease_ms)
  for _, key in ipairs({ DUMP_IMAGES, DUMP_DATA, DUMP_KEYS }) do
    redis.call("PEXPIRE", key, 2 * lease_ms)
  end
end

local function open_dump()
  local values = redis.call("HMGET", DUMP, unpack(DUMP_FIELDS))
  if not values[1] then return end
  dump = {}
  for i, field in ipairs(DUMP_FIELDS) do
    dump[field] = field == "lane" and values[i] or tonumber(values[i])
  end
end

-- Saves the dump's counters. Ends the dump if its lease has expired or it needs too much memory.
local function close_dump()
  if not dump then return end
  if dump.deadline_ms and dump.deadline_ms <= clock_ms() then return drop_dump() end
  if not is_dump_changed then return end
  if dump.bytes > dump.max_bytes then return drop_dump() end
  redis.call("HSET", DUMP, "images", dump.images, "keys", dump.keys, "bytes", dump.bytes)
  if not dump.deadline_ms then expire_images(dump.lease_ms) end
end
