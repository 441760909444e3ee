-- Atomically reads the next piece of a dump and advances past it.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  owner   ARGV[2] step, 0 for the first   ARGV[3] most tasks or keys, about
-- ARGV[4]  most bytes, about
-- Returns  {"tasks", id, state, data or "", steps or "", …}, {"keys", key, value, …}, or {"end"};
--          error "DUMPLOST …" where the dump is not there as this step knows it: Redis was emptied,
--          lost writes, or ended the dump since it grew too large or its owner was silent
--- @include "allow-oom.lua"
--- @include "dump-record.lua"
--- @include "steps.lua"
local FIELDS = {
  "owner", "step", "index", "max_sequence", "lease_ms", "stage", "lane", "after", "cursor", "images",
  "keys", "read", "deadline_ms",
}
local values, d = redis.call("HMGET", DUMP, unpack(FIELDS)), {}
for i, field in ipairs(FIELDS) do d[field] = values[i] end
if d.owner ~= ARGV[1] or d.step ~= ARGV[2] then
  return redis.error_reply("DUMPLOST " .. (d.owner and "another step or owner" or "no dump"))
end
local index, limit, max_bytes = tonumber(d.index), tonumber(ARGV[3]), tonumber(ARGV[4])
local stage, read = tonumber(d.stage), tonumber(d.read)
local reply, size, room = {}, 0, limit
-- A scan cannot stop at a size, and a variable can be far larger than an idempotency key. So keys are scanned
-- a few at a time, until the piece is full.
local scan_count = redis.call("EXISTS", VARIABLES) == 1 and math.min(limit, 32) or limit

local function put(value)
  reply[#reply + 1] = value
  size = size + #value
end

-- Reads the idempotency keys that are unchanged since the dump's index. The others are read later, from their
-- before-images.
local function read_keys()
  local found = redis.call("ZSCAN", IDEMPOTENT_UNTIL, d.cursor, "COUNT", scan_count)
  for i = 1, #found[2], 2 do
    local key = found[2][i]
    local value = redis.call("HEXISTS", DUMP_KEYS, key) == 0 and redis.call("GET", IDEMPOTENT .. key)
    if value then put(key) put(value) end
  end
  d.cursor = found[1]
  if d.cursor == "0" then stage = STAGE.KEPT_KEYS end
end

local function read_kept_keys()
  if d.cursor == "0" and redis.call("HLEN", DUMP_KEYS) ~= tonumber(d.keys) then return false end
  local found = redis.call("HSCAN", DUMP_KEYS, d.cursor, "COUNT", scan_count)
  for i = 1, #found[2], 2 do
    if found[2][i + 1] ~= "" then put(found[2][i]) put(found[2][i + 1]) end
  end
  d.cursor = found[1]
  if d.cursor == "0" then
    redis.call("UNLINK", DUMP_KEYS)
    stage = STAGE.PENDING
  end
  return true
end

-- Returns a state with its large result inlined after the ELSEWHERE marker. If the task has since been removed,
-- the log after the dump removes it again.
local function with_result(id, stored)
  local state = unpack_state(stored)
  if state[RESULT] ~= ELSEWHERE then return stored end
  state[RESULT] = ELSEWHERE .. (redis.call("GET", RESULT_OF .. id) or "")
  return pack_state(state)
end

-- Reads the next tasks of a set that are unchanged since the dump's index, and returns true at the end of the
-- set. The others are read later, from their before-images.
local function read_set(key)
  local ids = redis.call("ZRANGEBYSCORE", key, "(" .. d.after, d.max_sequence, "LIMIT", 0, room)
  if #ids == 0 then return true end
  local keys = {}
  for i, id in ipairs(ids) do keys[i] = STATE .. id end
  local states = redis.call("MGET", unpack(keys))
  for i, id in ipairs(ids) do
    local state = unpack_state(states[i])
    if state[CHANGED] <= index then
      put(id) put(state[RESULT] == ELSEWHERE and with_result(id, states[i]) or states[i])
      put(redis.call("GET", DATA .. id) or "")
      put(steps.export(id, index))
    end
    d.after, room = state[SEQUENCE], room - 1
    if size >= max_bytes then return false end
  end
  return room > 0
end

local function next_lane()
  local from = d.lane == "" and "-" or "(" .. d.lane
  return redis.call("ZRANGEBYLEX", LANES, from, "+", "LIMIT", 0, 1)[1]
end

local function read_lanes()
  while room > 0 and size < max_bytes do
    if d.lane == "" or read_set(PENDING_IN .. d.lane) then
      local lane = next_lane()
      if not lane then
        stage, d.after = STAGE.RUNNING, "-1"
        return
      end
      d.lane, d.after, room = lane, "-1", room - 1
    end
  end
end

local function read_images()
  local pairs_now = redis.call("LRANGE", DUMP_IMAGES, 0, 2 * limit - 1)
  local taken = 0
  while taken < #pairs_now and size < max_bytes do
    local id = pairs_now[taken + 1]
    put(id) put(with_result(id, pairs_now[taken + 2]))
    put(redis.call("HGET", DUMP_DATA, id) or redis.call("GET", DATA .. id) or "")
    put(redis.call("HGET", DUMP_DATA, "steps:" .. id) or steps.export(id, index))
    taken = taken + 2
  end
  redis.call("LTRIM", DUMP_IMAGES, taken, -1)
  read = read + taken / 2
  if taken < #pairs_now or #pairs_now == 2 * limit then return true end
  stage = STAGE.END
  return read == tonumber(d.images)
end

local kind = stage <= STAGE.KEPT_KEYS and "keys" or "tasks"
reply[1] = kind
if stage <= STAGE.KEPT_KEYS then
  local first_stage = stage
  repeat
    if stage == STAGE.KEYS then read_keys()
    elseif not read_kept_keys() then return redis.error_reply("DUMPLOST keys that were kept") end
    room = room - scan_count
  until stage ~= first_stage or room <= 0 or size >= max_bytes
elseif stage == STAGE.PENDING then read_lanes()
elseif SET_OF_STAGE[stage] then
  if read_set(SET_OF_STAGE[stage]) then
    stage, d.after = stage == STAGE.CANCELLED and STAGE.COMPLETED or math.floor(stage) + 1, "-1"
  end
elseif stage == STAGE.IMAGES then
  if not read_images() then return redis.error_reply("DUMPLOST images that were kept") end
else
  return { "end" }
end
redis.call("HSET", DUMP, "step", tonumber(d.step) + 1, "stage", stage, "lane", d.lane,
  "after", d.after, "cursor", d.cursor, "read", read)
if d.deadline_ms then
  redis.call("HSET", DUMP, "deadline_ms", clock_ms() + d.lease_ms)
else
  redis.call("PEXPIRE", DUMP, d.lease_ms)
  expire_images(d.lease_ms)
end
return reply
