-- Measures one page of finished tasks, newest first, until a byte budget is exceeded. Read-only.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  status   ARGV[2] last id of the previous page, or ""   ARGV[3] page size   ARGV[4] budget
-- ARGV[5]  suffix of the set, see retention_of in options.lua
-- Returns  {tasks measured, their bytes, id to continue from or "",
--           score of the first task that exceeds the budget or ""}
--- @uses keys.lua: KEY
--- @uses ledger.lua: ledger
--- @uses state.lua: FINISHED_INDEX
--- @uses steps.lua: steps

ledger.guards_reads = false -- a loss only makes retention remove less
local STEP_OVERHEAD_BYTES = 150 -- allowance for the two hash fields of a step
local STREAM_OVERHEAD_BYTES = 5000 -- Redis allocates a stream's first block in advance
local TASK_OVERHEAD_BYTES = 400 -- allowance for a task's key and its entries in three sorted sets

local function bytes_of(id)
  local bytes = TASK_OVERHEAD_BYTES + redis.call("STRLEN", KEY.STATE .. id)
  if
    redis.call("EXISTS", KEY.DATA .. id, KEY.RESULT_OF .. id, KEY.LOG .. id, KEY.STEPS .. id, KEY.STREAM .. id) == 0
  then
    return bytes
  end
  local step_count, step_bytes = steps.totals(steps.usage(id))
  bytes = bytes + step_bytes + step_count * STEP_OVERHEAD_BYTES
  local head = redis.call("GET", KEY.STREAM_HEAD .. id)
  if head then bytes = bytes + STREAM_OVERHEAD_BYTES + cmsgpack.unpack(head)[STREAM_HEAD.BYTES] end
  local line = redis.call("XREVRANGE", KEY.LOG .. id, "+", "-", "COUNT", 1)[1]
  if line then
    local offset, length = string.match(line[1], "^(%d+)-(%d+)$")
    local oldest = redis.call("XRANGE", KEY.LOG .. id, "-", "+", "COUNT", 1)[1]
    bytes = bytes + offset + length - string.match(oldest[1], "^%d+")
  end
  return bytes + redis.call("STRLEN", KEY.DATA .. id) + redis.call("STRLEN", KEY.RESULT_OF .. id)
end

local key, budget = FINISHED_INDEX[tonumber(ARGV[1])] .. ARGV[5], tonumber(ARGV[4])
-- If the cursor's task has been removed, the scan ends and the next one starts over.
local older_count = ARGV[2] == "" and redis.call("ZCARD", key) or redis.call("ZRANK", key, ARGV[2]) or 0
if older_count == 0 then return { 0, 0, "", "" } end
local ids, total = redis.call("ZRANGE", key, math.max(0, older_count - ARGV[3]), older_count - 1), 0
for i = #ids, 1, -1 do
  total = total + bytes_of(ids[i])
  if total > budget then return { #ids - i + 1, total, "", redis.call("ZSCORE", key, ids[i]) } end
end
return { #ids, total, older_count > #ids and ids[1] or "", "" }
