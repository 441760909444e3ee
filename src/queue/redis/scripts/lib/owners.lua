-- Keeps tenants and applications apart. A task's owner is its queue and its concurrency key.
--- @uses backlog-index.lua: order_prefix
--- @uses edits.lua: edits
--- @uses family.lua: owners
--- @uses options.lua: is_finished
--- @uses state.lua: queue_of
--- @uses working-set.lua: load_task

local EXCLUSIVE_KEYS_TAG, SOURCE_KEYS_TAG = 432, 442 -- protobuf tags of TaskDefinition
local ENCODED_SOURCE_KEYS_TAG = "\186\3"
-- Limits a chain of tasks that each have another key. The earliest are kept.
local MAX_SOURCE_BYTES = 4096

-- Returns the concurrency key, or nil.
function owners.concurrency_key_of(state)
  return string.match(order_prefix(state) or "", "%z(%Z+)")
end

-- Whether a submission must leave the unfinished task that holds its key alone.
local function is_foreign(entry, holder, lane, definition)
  if entry[ENTRY.VERSION] < RULE.EXCLUSIVE_KEYS then return false end
  local submitted = { [LANE] = lane, [DEFINITION] = definition }
  if
    queue_of(holder[LANE]) == queue_of(lane)
    and owners.concurrency_key_of(holder) == owners.concurrency_key_of(submitted)
  then
    return false
  end
  local from, to = edits.field_span(definition, EXCLUSIVE_KEYS_TAG)
  return from < to
end

-- Returns a function that tests whether the submitted item at `i` may match an unfinished task.
function owners.matcher_of(entry, items, i)
  return function(holder)
    return not is_foreign(entry, holder, items[i + SUBMIT_ITEM.LANE], items[i + SUBMIT_ITEM.DEFINITION])
  end
end

-- The task that the leader has matched, or "" if it belongs to another owner. A finished one may be missing in a
-- replay, so only the leader can reject it.
function owners.matched_id(id, may_match)
  local holder = id ~= "" and load_task(id)
  return holder and not is_finished(holder) and not may_match(holder) and "" or id
end

-- Records in a new child or alert whose task it came from, so that the removal of that key finds it.
function owners.inherit_sources(entry, state, source)
  if entry[ENTRY.VERSION] < RULE.SOURCE_KEYS then return end
  local bytes, key = source[DEFINITION], owners.concurrency_key_of(source)
  local keys = string.find(bytes, ENCODED_SOURCE_KEYS_TAG, 1, true) and edits.text_field(bytes, SOURCE_KEYS_TAG) or ""
  if key and key ~= owners.concurrency_key_of(state) and #keys < MAX_SOURCE_BYTES then
    local marked = "\n" .. key .. "\n"
    if not string.find(keys, marked, 1, true) then keys = keys .. marked end
  end
  if keys ~= "" then edits.set_value(state, SOURCE_KEYS_TAG, keys) end
end
