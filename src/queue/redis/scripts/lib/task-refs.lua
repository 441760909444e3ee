-- Resolves the TASK_REF records of transactions and queries.
--- @uses kept-keys.lua: variable_of
--- @uses keys.lua: KEY, VARIABLE_MARK
--- @uses listed-keys.lua: listed_keys
--- @uses listing.lua: TASK_ID_LENGTH, listings
--- @uses options.lua: is_finished, shared_options
--- @uses state.lua: queue_of
--- @uses working-set.lua: load_task, tasks
--- @defines refs

-- A script that changes tasks sets `refs.flush`. A query saves the cost of defining it.
local refs = { NUMBERS = 2 ^ 50 } -- what ten digits can hold

function refs.numbered_id(prefix, number)
  local digits = ""
  number = number % refs.NUMBERS
  while number > 0 do
    local at = number % 32 + 1
    digits, number = string.sub("0123456789ABCDEFGHJKMNPQRSTVWXYZ", at, at) .. digits, math.floor(number / 32)
  end
  return prefix .. string.rep("0", TASK_ID_LENGTH - #prefix - #digits) .. digits
end

function refs.variable_key(queue, id, key)
  return VARIABLE_MARK .. queue .. VARIABLE_MARK .. id .. VARIABLE_MARK .. key
end

-- Returns the task that holds the key, or else the newest one that has it.
function refs.with_unique_key(queue, key)
  local listed_id, listed = listed_keys.find(queue, key)
  if listed and not is_finished(listed) then return listed_id end
  local scoped = "\3" .. queue .. "\3" .. key
  if listed_keys.has_no_others[scoped] then return listed_id end
  local holder = redis.call("GET", KEY.UNIQUE .. scoped)
  if holder then
    if load_task(holder) and not is_finished(tasks[holder]) then return holder end
    if refs.flush then refs.flush() end -- this batch has finished it
  end
  for _, id in ipairs(redis.call("ZRANGE", KEY.KEYED .. "unique:" .. key, 0, LIMIT.KEYED_TASKS - 1, "REV")) do
    if load_task(id) and shared_options[tasks[id][OPTIONS]][OPTION.UNIQUE_KEY] == scoped then
      return listed and tonumber(listed[SEQUENCE]) > tonumber(tasks[id][SEQUENCE]) and listed_id or id
    end
  end
  return listed_id
end

-- Returns the ID and the state of the task, or nil. Also returns the variable of a link, even if its task is gone, and
-- the ID of the task that was examined, even if it did not match.
function refs.find(ref, at_ms, number, current_id)
  local queue, states, id, link = ref[TASK_REF.QUEUE], ref[TASK_REF.STATES], nil, nil
  if ref[TASK_REF.LINK] ~= "" then
    link = variable_of(refs.variable_key(queue, "", ref[TASK_REF.LINK]), at_ms)
    id = link and link[VARIABLE.KIND] == VARIABLE_KIND.LINK and link[VARIABLE.TASK]
  end
  if not id and ref[TASK_REF.UNIQUE_KEY] ~= "" then id = refs.with_unique_key(queue, ref[TASK_REF.UNIQUE_KEY]) end
  if not id and ref[TASK_REF.ID] ~= "" then
    id = ref[TASK_REF.IS_NUMBERED] and refs.numbered_id(ref[TASK_REF.ID], number) or ref[TASK_REF.ID]
  end
  if not id and ref[TASK_REF.LINK] == "" and ref[TASK_REF.UNIQUE_KEY] == "" then id = current_id end
  local state = id and load_task(id)
  if
    not state
    or queue_of(state[LANE]) ~= queue
    or (states ~= "" and not string.find(states, listings.state_of(state), 1, true))
  then
    return nil, nil, link, state and id
  end
  return id, state, link, id
end
