-- Maintains the index of variables, and how many of them each queue has and their size. Applying the log never reads
-- these totals, which lack what earlier releases have written.
--- @uses keys.lua: KEY, VARIABLE_MARK
--- @defines has_task_variables, index_variable

-- By queue: false if none of its tasks has a variable, and nil if that is not known.
local has_task_variables = {}

-- Call it before any kept key is stored, or with a nil value before it is deleted.
local function index_variable(key, value)
  if string.sub(key, 1, 1) ~= VARIABLE_MARK then return end
  local queue, old_size = string.match(key, "^\5([^\5]*)"), redis.call("STRLEN", KEY.IDEMPOTENT .. key)
  if string.sub(key, #queue + 3, #queue + 3) ~= VARIABLE_MARK then has_task_variables[queue] = true end
  local count = value and redis.call("ZADD", KEY.VARIABLES, 0, key) or -redis.call("ZREM", KEY.VARIABLES, key)
  for set, delta in pairs({
    [KEY.VARIABLE_COUNTS] = count,
    [KEY.VARIABLE_BYTES] = #(value or "") - old_size + count * #key,
  }) do
    if delta ~= 0 and tonumber(redis.call("ZINCRBY", set, delta, queue)) <= 0 then redis.call("ZREM", set, queue) end
  end
end
