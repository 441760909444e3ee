-- Checks whether tasks could be added under their keys; see keyed-additions.ts.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV     for each task: its queue, its unique key, its ID, another ID that must be free, and the key of a counter
-- Returns  {the applied position, then for each task the counter's value, or 0 unless the task is certainly new}
-- A task with an empty counter key has only its ID checked, and gets 1 if that is free.
--- @uses kept-keys.lua: variable_of
--- @uses keys.lua: KEY
--- @uses task-refs.lua: refs

local ARGUMENTS_PER_TASK = 5

local function probe(queue, key, id, other_id, counter_key)
  if counter_key == "" then return redis.call("GET", KEY.STATE .. id) and 0 or 1 end
  if refs.with_unique_key(queue, key) or redis.call("GET", KEY.STATE .. id) then return 0 end
  if other_id ~= "" and redis.call("GET", KEY.STATE .. other_id) then return 0 end
  local variable, until_ms = variable_of(refs.variable_key(queue, "", counter_key), 0)
  local value = until_ms == NEVER and tonumber(string.match(variable[VARIABLE.TEXT], "^%d+$") or "")
  return value and value < refs.NUMBERS and value or 0
end

local reply = { redis.call("GET", KEY.APPLIED) }
for first = 1, #ARGV, ARGUMENTS_PER_TASK do
  reply[#reply + 1] = probe(unpack(ARGV, first, first + ARGUMENTS_PER_TASK - 1))
end
return reply
