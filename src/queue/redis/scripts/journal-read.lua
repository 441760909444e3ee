-- Reads one page of a task's STEP records, with the length of each large value in its place. Read-only.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  id   ARGV[2] first position   ARGV[3] last position   ARGV[4] approximate limit on the bytes to read
-- Returns  nil if there is no such task, or {state, number of records, number of users' events, the packed records}
--- @uses keys.lua: KEY
--- @uses steps.lua: steps

local id = ARGV[1]
local state = redis.call("GET", KEY.STATE .. id)
if not state then return nil end
local usage, page, bytes_left = steps.usage(id), {}, tonumber(ARGV[4])
local count = steps.totals(usage)
for position = tonumber(ARGV[2]), math.min(count, tonumber(ARGV[3])) do
  if bytes_left <= 0 then break end
  local packed = redis.call("HGET", KEY.STEPS .. id, position)
  bytes_left = bytes_left - #packed
  if #packed > 2 * LIMIT.INLINE_FACT_VALUE_BYTES then
    local record = cmsgpack.unpack(packed)
    if not record[STEP.FACT] and record[STEP.KIND] ~= STEP_KIND.LINK then record[STEP.VALUE] = #record[STEP.VALUE] end
    packed = cmsgpack.pack(record)
  end
  page[#page + 1] = packed
end
return { state, count, usage[USAGE.EVENTS], table.concat(page) }
