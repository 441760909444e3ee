-- Reads one page of a task's steps for a worker of release 0.6, atomically with its state. Read-only.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  id   ARGV[2] last position of the previous page, or 0   ARGV[3] page size   ARGV[4] approximate byte limit
-- Returns  nil if there is no such task, or MessagePack {fence of the running attempt or 0, start of the
--          latest attempt, position to continue from or 0, {{record, event that it waits for, if sent}, …},
--          fence of the last ended attempt if it was suspended, or 0, whether the task has facts}. The page is then empty.
--- @uses keys.lua: KEY
--- @uses state.lua: read_state
--- @uses steps.lua: steps

local id, position = ARGV[1], tonumber(ARGV[2])
local state, count = read_state(id), steps.count(id)
if not state then return nil end
local has_facts = steps.has_facts(id) ~= false
if has_facts then count = 0 end
local page, bytes_left = {}, tonumber(ARGV[4])
local last = math.min(count, position + ARGV[3])
while position < last and bytes_left > 0 do
  position = position + 1
  local packed = redis.call("HGET", KEY.STEPS .. id, position)
  local record = cmsgpack.unpack(packed)
  local kind, name = record[STEP.KIND], record[STEP.NAME]
  -- An event that has a wait is listed with that wait.
  if kind ~= STEP_KIND.LINK and (kind ~= STEP_KIND.EVENT or not steps.position(id, STEP_KIND.WAIT, name)) then
    local event = kind == STEP_KIND.WAIT and steps.find(id, STEP_KIND.EVENT, name)
    page[#page + 1] = event and { record, (cmsgpack.unpack(event)) } or { record }
    bytes_left = bytes_left - #packed - #(event or "")
  end
end
local fence = state[STATUS] == RUNNING and state[FENCE] or 0
local history = state[HISTORY] ~= "" and cmsgpack.unpack(state[HISTORY]) or {}
--- @unpacks ATTEMPT
local _, _, last_fence, _, _, outcome = unpack(history[#history] or {})
local suspended_fence = outcome == ATTEMPT_OUTCOME.SUSPENDED and last_fence or 0
return cmsgpack.pack({ fence, state[STARTED_AT], position < count and position or 0, page, suspended_fence, has_facts })
