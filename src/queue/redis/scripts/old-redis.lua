-- Takes the next step in converting the Redis data of an earlier release, which may lack the backlog index and the
-- ledger. Its progress is stored, so the next leader resumes it. No entry is applied meanwhile; see apply.lua.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  identity of the mesh, "-" for none   ARGV[2] approximate size of a step, or 0 only to check
-- Returns  1 while there is more to convert; the errors of position.open
--- @uses applied.lua: position
--- @uses backlog-index.lua: backlog_member
--- @uses keys.lua: KEY, PREFIX
--- @uses ledger.lua: IS_COMPLETE, ledger
--- @uses state.lua: read_state

ledger.guards_reads = false
local rejection = position.open(ARGV[1])
if rejection then return rejection end
-- A rebuild writes today's format.
if tonumber(position.index) <= 0 or redis.call("EXISTS", KEY.RESTORING) == 1 then
  redis.call("UNLINK", KEY.CONVERSION)
  return 0
end
local is_converted = position.has_ledger and redis.pcall("ZSCORE", KEY.LEDGER, IS_COMPLETE) ~= "0"
if is_converted and redis.call("EXISTS", KEY.CONVERSION) == 0 then return 0 end
local step_size = tonumber(ARGV[2])
if step_size == 0 then return 1 end
--- @include "allow-oom.lua"

if not position.has_ledger then
  ledger.reset(false)
  if redis.call("SET", KEY.BACKLOG_APPLIED, position.index, "GET") ~= position.index then
    redis.call("UNLINK", KEY.BACKLOG)
    redis.call("HSET", KEY.CONVERSION, "lane", "", "after", "-1")
  end
  position.write(position.index, position.term, position.last)
end
local lane, after, cursor = unpack(redis.call("HMGET", KEY.CONVERSION, "lane", "after", "cursor"))

local function index_pending_tasks()
  local ids = redis.call("ZRANGEBYSCORE", KEY.PENDING_IN .. lane, "(" .. after, "+inf", "LIMIT", 0, step_size)
  for _, id in ipairs(ids) do
    local state = read_state(id)
    redis.call("ZADD", KEY.BACKLOG, "0", backlog_member(id, state))
    after = state[SEQUENCE]
  end
  if #ids < step_size then
    lane, after = redis.call("ZRANGE", KEY.LANES, "(" .. lane, "+", "BYLEX", "LIMIT", 0, 1)[1], "-1"
  end
  if lane then return redis.call("HSET", KEY.CONVERSION, "lane", lane, "after", after) end
  redis.call("HDEL", KEY.CONVERSION, "lane", "after")
end

local function list_keys_in_ledger()
  local pattern = string.gsub(PREFIX, "[%*%?%[%]\\]", "\\%0") .. "*"
  local next_cursor, keys = unpack(redis.call("SCAN", cursor or "0", "MATCH", pattern, "COUNT", step_size))
  for _, key in ipairs(keys) do
    ledger.adopt(key)
  end
  if next_cursor ~= "0" then return redis.call("HSET", KEY.CONVERSION, "cursor", next_cursor) end
  redis.call("ZADD", KEY.LEDGER, 1, IS_COMPLETE)
  redis.call("UNLINK", KEY.CONVERSION)
end

if lane then
  index_pending_tasks()
else
  list_keys_in_ledger()
end
return 1
