-- A listed task whose unique key is scoped to its queue and ends with its external ID is one field
-- of LISTED_KEYS. Otherwise each job with an ID would take a string, a sorted set and their members of the ledger. The
-- task's options then have no key, so it is in neither UNIQUE nor KEYED.
--
-- Further tasks with the same key, in any scope, are indexed as usual, and no task ever moves. A lookup reads both
-- places. Snapshots have every listed task, so a replay makes the same choice.
--- @uses keys.lua: KEY
--- @uses options.lua: set_options, shared_options
--- @uses state.lua: queue_of
--- @uses working-set.lua: load_task
--- @defines listed_keys

-- `ids` has the fields that the script has read or changed: a task ID, or false. flush.lua writes the changes.
-- `has_no_others` has scoped keys that are known to have no task in UNIQUE and KEYED.
local listed_keys = { ids = {}, has_no_others = {} }

-- Returns the queue and the key, or nil for another scope. See scopedKey in definition-rules.ts.
function listed_keys.split(scoped)
  local at = string.byte(scoped) == 3 and string.find(scoped, "\3", 2, true)
  if at then return string.sub(scoped, 2, at - 1), string.sub(scoped, at + 1) end
end

-- The field of a task, or nil.
function listed_keys.key_of(state)
  local prefix = state.listing and state.listing[LISTING.KEY_PREFIX]
  return prefix and prefix .. state.listing[LISTING.EXTERNAL_ID]
end

-- Returns the task with this key in a queue, finished or not, and its state.
function listed_keys.find(queue, key)
  if listed_keys.ids[key] == nil then listed_keys.ids[key] = redis.call("HGET", KEY.LISTED_KEYS, key) end
  local id = listed_keys.ids[key]
  local state = id and load_task(id)
  if state and queue_of(state[LANE]) == queue and listed_keys.key_of(state) == key then return id, state end
end

-- Moves the key of a new listed task out of its options, if it qualifies and its field is free.
function listed_keys.claim(id, state)
  local options, external_id = shared_options[state[OPTIONS]], state.listing[LISTING.EXTERNAL_ID]
  local queue, key = listed_keys.split(options[OPTION.UNIQUE_KEY])
  if not key or string.sub(key, -#external_id) ~= external_id then return end
  listed_keys.find(queue, key)
  if listed_keys.ids[key] then return end
  listed_keys.ids[key], state.listing[LISTING.KEY_PREFIX] = id, string.sub(key, 1, #key - #external_id)
  options = { unpack(options) }
  options[OPTION.UNIQUE_KEY] = ""
  set_options(state, options)
end
