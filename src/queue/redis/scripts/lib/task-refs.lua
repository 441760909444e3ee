-- Resolves the references of transactions and queries, as transaction-encoder.ts writes them:
-- {queue, digits of the permitted states or "", ID, unique key, key of a link, whether the ID is numbered}.
--- @include "flush.lua"
--- @include "kept-keys.lua"
local MAX_KEYED_TASKS = 1000 -- as for SubmitTaskRequest.matches_finished
local refs = {}

function refs.numbered_id(prefix, number)
  local digits = ""
  number = number % 2 ^ 50 -- what ten digits can hold
  while number > 0 do
    local at = number % 32 + 1
    digits, number = string.sub("0123456789ABCDEFGHJKMNPQRSTVWXYZ", at, at) .. digits, math.floor(number / 32)
  end
  return prefix .. string.rep("0", TASK_ID_LENGTH - #prefix - #digits) .. digits
end

function refs.variable_key(queue, id, key)
  return VARIABLE_MARK .. queue .. VARIABLE_MARK .. id .. VARIABLE_MARK .. key
end

local function with_unique_key(queue, key)
  local scoped = "\3" .. queue .. "\3" .. key
  local holder = redis.call("GET", UNIQUE .. scoped)
  if holder then
    if load_task(holder) and not is_finished(tasks[holder]) then return holder end
    flush() -- this batch has finished it
  end
  for _, id in ipairs(redis.call("ZRANGE", KEYED .. "unique:" .. key, 0, MAX_KEYED_TASKS - 1, "REV")) do
    if load_task(id) and shared_options[tasks[id][OPTIONS]][UNIQUE_KEY] == scoped then return id end
  end
end

-- Returns the ID and the state of the task, or nil. Also returns the variable of a link, even if its task is gone, and
-- the ID of the task that was examined, even if it did not match.
function refs.find(ref, at_ms, number)
  local queue, states, id, link = ref[1], ref[2], nil, nil
  if ref[5] ~= "" then
    link = variable_of(refs.variable_key(queue, "", ref[5]), at_ms)
    id = link and link[VARIABLE_KIND] == LINK_VARIABLE and link[VARIABLE_TASK]
  end
  if not id and ref[4] ~= "" then id = with_unique_key(queue, ref[4]) end
  if not id and ref[3] ~= "" then id = ref[6] and refs.numbered_id(ref[3], number) or ref[3] end
  local state = id and load_task(id)
  if not state or queue_of(state[LANE]) ~= queue
    or (states ~= "" and not string.find(states, listings.state_of(state), 1, true)) then
    return nil, nil, link, state and id
  end
  return id, state, link, id
end
