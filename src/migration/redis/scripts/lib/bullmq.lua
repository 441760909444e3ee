-- The arguments and shared constants that redis-scripts.ts sends, and the keys of a queue, which is "prefix:name".
--- @defines args, call, ends_with, entries, fields_of, frozen, has_children, hidden, is_list, live, shared, split_key

local call = redis.call
local args, shared = cjson.decode(ARGV[1]), cjson.decode(ARGV[2])

local function is_list(name)
  return name == "wait" or name == "paused"
end
local function live(queue, name)
  return queue .. ":" .. name
end
local function frozen(queue, name)
  return queue .. ":" .. shared.transit .. name
end
local function hidden(queue, id)
  return frozen(queue, "job:" .. id)
end
local function ends_with(text, suffix)
  return string.sub(text, -#suffix) == suffix
end

-- Returns the queue and the ID of a job, unless its queue is not among those given.
local function split_key(queues, key)
  for _, queue in ipairs(queues) do
    if string.sub(key, 1, #queue + 1) == queue .. ":" then return queue, string.sub(key, #queue + 2) end
  end
end

-- Iterates over a flat reply of fields and values, or of members and scores.
local function entries(reply)
  local at = -1
  return function()
    at = at + 2
    return reply[at], reply[at + 1]
  end
end

local function fields_of(hash)
  local fields = {}
  for field, value in entries(hash) do
    fields[field] = value
  end
  return fields
end

local function has_children(key)
  return call("EXISTS", key .. ":dependencies", key .. ":processed", key .. ":failed", key .. ":unsuccessful") > 0
end
