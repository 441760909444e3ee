-- Counts the next tasks by queue and status, in sequence order. Once all are counted, it compares the next
-- queues. counts.lua updates the recount atomically with the stored counts, so both describe the same state.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  owner   ARGV[2] step, 0 for the first   ARGV[3] maximum tasks   ARGV[4] maximum queues
-- Returns  {done, queue, status, stored count, actual count, …}: done is 1 at the end;
--          error "COUNTINGLOST …" if the recount is missing or has another owner or step: Redis was emptied,
--          lost writes, is being restored, or another audit has started
--- @include "allow-oom.lua"
--- @uses clock.lua: clock_ms
--- @uses counts.lua: HAS_COUNT
--- @uses keys.lua: KEY
--- @uses ledger.lua: ledger
--- @uses state.lua: queue_of, unpack_state

ledger.guards_reads = false
local progress = redis.call("HMGET", KEY.COUNTING, "owner", "step", "lease_ms", "after", "queue")
local owner, step, lease_ms, after, queue = unpack(progress)
if owner ~= ARGV[1] or step ~= ARGV[2] then
  return redis.error_reply("COUNTINGLOST " .. (owner and "another step or owner" or "no count"))
end

-- Counts the next page of tasks. After the last page, `after` is +inf, so later tasks are treated as already
-- counted.
local function count_tasks()
  local page, keys, counted =
    redis.call("ZRANGEBYSCORE", KEY.ALL, "(" .. after, "+inf", "WITHSCORES", "LIMIT", 0, ARGV[3]), {}, {}
  for i = 1, #page, 2 do
    keys[#keys + 1] = KEY.STATE .. page[i]
  end
  for _, value in ipairs(#keys > 0 and redis.call("MGET", unpack(keys)) or {}) do
    local state = value and unpack_state(value)
    if state and HAS_COUNT[state[STATUS]] then
      local field = state[STATUS] .. ":" .. queue_of(state[LANE])
      counted[field] = (counted[field] or 0) + 1
    end
  end
  for field, count in pairs(counted) do
    redis.call("HINCRBY", KEY.COUNTED, field, count)
  end
  after = #keys < tonumber(ARGV[3]) and "+inf" or page[#page]
end

local function compare_queue(name, differences)
  local stored, counts = {}, redis.call("ZRANGE", KEY.COUNTS .. name, 0, -1, "WITHSCORES")
  for i = 1, #counts, 2 do
    stored[counts[i]] = counts[i + 1]
  end
  for status in pairs(HAS_COUNT) do
    local count = redis.call("HGET", KEY.COUNTED, status .. ":" .. name) or "0"
    local stored_count = stored[tostring(status)] or "0"
    if tonumber(stored_count) ~= tonumber(count) then
      for _, value in ipairs({ name, tostring(status), stored_count, count }) do
        differences[#differences + 1] = value
      end
    end
  end
end

local reply = { 0 }
if after ~= "+inf" then
  count_tasks()
else
  local from = queue == "" and "-" or "(" .. queue
  local names = redis.call("ZRANGEBYLEX", KEY.QUEUES, from, "+", "LIMIT", 0, ARGV[4])
  for _, name in ipairs(names) do
    compare_queue(name, reply)
  end
  if #names < tonumber(ARGV[4]) then
    redis.call("UNLINK", KEY.COUNTING, KEY.COUNTED)
    reply[1] = 1
    return reply
  end
  queue = names[#names]
end
redis.call(
  "HSET",
  KEY.COUNTING,
  "step",
  tonumber(step) + 1,
  "after",
  after,
  "queue",
  queue,
  "deadline_ms",
  clock_ms() + lease_ms
)
return reply
