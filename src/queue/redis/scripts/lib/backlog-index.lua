-- The scheduler's two indexes. Both are derived from task states and sorted lexicographically, so that
-- one seek skips all tasks of a line or a key.
--   BACKLOG    pending tasks:               <line> \0 <key> \0 <place>
--   KEY_ORDER  tasks that block their key:  <queue> \0 <key> \0 <place>
--              and, if they share the turn of their parent: <queue> \0 <key> \1 <parent ID> \0 <place>
-- A line groups the tasks that have the same lane ("<priority>:<queue>"), type and labels. Its name is these
-- parts joined by \1, followed by \2 and the name of each limit that they use. No part contains a control
-- character. <key> is the concurrency key. <place> orders tasks by submission: the sequence number, prefixed with
-- its length, followed by the task ID. A listed task has LISTED_MARK and its own digits instead.
--- @uses options.lua: awaits_children, family_of, is_dead_head
--- @uses state.lua: FINISHED_INDEX, queue_of
--- @defines LISTED_MARK, backlog_member, blocks_key, order_members, order_prefix, place_of, varint_at

local TYPE_TAG, LABEL_TAG, KEY_TAG, USES_TAG = 18, 74, 362, 402 -- protobuf tags of TaskDefinition
local ENCODED_KEY_TAG, ENCODED_USES_TAG = "\234\2", "\146\3"

-- Whether later tasks of an ordered key must wait for this one. A transition that makes it false
-- must call release_key.
local function blocks_key(state)
  if FINISHED_INDEX[state[STATUS]] then return is_dead_head(state) end
  return not awaits_children(state) or family_of(state, true)[FAMILY.KEY_HOLD] == KEY_HOLD.KEEPS
end

-- Above the length prefix of any sequence. A listed task has at least 27 digits.
local LISTED_MARK = 64 + 27
local function place_of(digits)
  return string.char(math.min(64 + #digits, LISTED_MARK)) .. digits
end

-- Returns the protobuf varint at a position, and the position after it.
local function varint_at(bytes, at)
  local value, scale = 0, 1
  repeat
    local part = string.byte(bytes, at)
    value, scale, at = value + part % 128 * scale, scale * 128, at + 1
  until part < 128
  return value, at
end

-- Returns the line of a task, and its concurrency key or "". It parses the stored definition, because
-- only that exists in the data of every release. Its fields are varints or length-delimited, in number order.
local function line_and_key(state)
  local bytes, byte = state[DEFINITION], string.byte
  local last_tag = string.find(bytes, ENCODED_USES_TAG, 1, true) and USES_TAG
    or string.find(bytes, ENCODED_KEY_TAG, 1, true) and KEY_TAG
    or LABEL_TAG
  local line, key, at, size = state[LANE], "", 1, #bytes
  while at < size do
    local tag, value, third = byte(bytes, at, at + 2)
    if tag < 128 then
      at = at + 2
    else
      tag, value, at = tag + (value - 1) * 128, third, at + 3
    end
    if tag > last_tag then break end
    if tag % 8 == 2 then
      local part, scale = value, 128
      while part >= 128 do
        part = byte(bytes, at)
        value, scale, at = value + (part - 1) * scale, scale * 128, at + 1
      end
      if tag == TYPE_TAG or tag == LABEL_TAG then
        line = line .. "\1" .. string.sub(bytes, at, at + value - 1)
      elseif tag == KEY_TAG then
        key = string.sub(bytes, at, at + value - 1)
      elseif tag == USES_TAG then
        -- Each LimitUse starts with its name. Both are shorter than 128 bytes, so a length takes one byte.
        local use = at
        while use < at + value do
          line = line .. "\2" .. string.sub(bytes, use + 4, use + 3 + byte(bytes, use + 3))
          use = use + 2 + byte(bytes, use + 1)
        end
      end
      at = at + value
    elseif value >= 128 then
      at = string.find(bytes, "[^\128-\255]", at) + 1
    end
  end
  return line, key
end

-- `digits` defaults to the task's current position.
local function backlog_member(id, state, digits)
  local line, key = line_and_key(state)
  return line
    .. "\0"
    .. key
    .. "\0"
    .. place_of(digits or state.listing and state.listing[LISTING.PLACE] or state[SEQUENCE])
    .. id
end

-- Returns "<queue>\0<key>\0", or false for a task without a key.
local function order_prefix(state)
  if not string.find(state[DEFINITION], ENCODED_KEY_TAG, 1, true) then return false end
  if state.order_prefix == nil then
    local _, key = line_and_key(state)
    state.order_prefix = key ~= "" and queue_of(state[LANE]) .. "\0" .. key .. "\0"
  end
  return state.order_prefix
end

-- Returns the members that list a task in KEY_ORDER while it blocks its key: one or two.
local function order_members(id, state, prefix)
  local place, family = place_of(state[SEQUENCE]) .. id, family_of(state)
  if not family or family[FAMILY.INHERITS_POSITION] == 0 then return prefix .. place end
  return prefix .. place, string.sub(prefix, 1, -2) .. "\1" .. family[FAMILY.PARENT] .. "\0" .. place
end
