-- Reads the indexes of backlog-index.lua.
--- @uses backlog-index.lua: LISTED_MARK, place_of
--- @uses keys.lua: KEY
--- @uses listing.lua: TASK_ID_LENGTH
--- @uses options.lua: awaits_children
--- @uses state.lua: read_state
--- @defines head_of, seek, task_id_of

-- Returns up to `limit` members that start with `name` and \0, from the suffix `from` on.
local function seek(set, name, from, limit)
  return redis.call("ZRANGE", set, "[" .. name .. "\0" .. from, "(" .. name .. "\1", "BYLEX", "LIMIT", "0", limit)
end

-- Returns the task ID of a member that consists of a name of this length, \0 and a place.
local function task_id_of(member, length)
  local mark = string.byte(member, length + 2)
  return string.sub(member, mark == LISTED_MARK and -TASK_ID_LENGTH or length + 3 + mark - 64)
end

-- Returns the ID of the oldest task that blocks the key, or nil. A waiting parent passes its turn
-- to its oldest child with that key; the second value is then the place of that child.
local function head_of(queue, key)
  local name = queue .. "\0" .. key
  local member = seek(KEY.KEY_ORDER, name, "", "1")[1]
  local id, place = member and task_id_of(member, #name), nil
  while id do
    local child_prefix = name .. "\1" .. id
    local state = seek(KEY.KEY_ORDER, child_prefix, "", "1")[1] and read_state(id)
    -- Only newer tasks, because older ones belong to a removed parent with the same ID.
    local child = state
      and awaits_children(state)
      and seek(KEY.KEY_ORDER, child_prefix, place_of(state[SEQUENCE]), "1")[1]
    if not child then break end
    id, place = task_id_of(child, #child_prefix), string.sub(child, #child_prefix + 2)
  end
  return id, place
end
