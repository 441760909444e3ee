-- The keys that show whether a queue has tasks, other than running ones.
--- @uses keys.lua: KEY
--- @defines task_keys_of

-- Returns the key of its counts and those of its lanes. Redis deletes each of them when it becomes empty.
local function task_keys_of(queue)
  local keys = { KEY.COUNTS .. queue }
  for priority = 0, LIMIT.PRIORITY do
    keys[#keys + 1] = KEY.PENDING_IN .. priority .. ":" .. queue
  end
  return unpack(keys)
end
