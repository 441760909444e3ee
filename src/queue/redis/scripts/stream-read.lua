-- Reads the next items of several streams, and creates those of unfinished tasks. See streams.lua.
-- A position is "" for the start, an entry's ID for the place after it, or "b" and its ID for the place before it. If
-- that entry no longer exists, it was trimmed or lost, and the reader gets a gap.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1…2] see stream-calls.lua
-- ARGV[3]  1 to compare each stream with its task, in case STREAMING was evicted
-- ARGV[4…] STREAM_READ groups
-- Returns  in MessagePack, a STREAM_PAGE for each stream, or false if there is no such task
--- @uses keys.lua: KEY
--- @uses ledger.lua: ledger
--- @uses state.lua: FINISHED_INDEX, queue_of, read_state
--- @uses stream-calls.lua: applied_index, may_access
--- @uses streams.lua: streams

--- @include "allow-oom.lua"
local ENTRIES_PER_RANGE = 32
local call = ledger.unchecked
local entries_left, bytes_left = 2000, 1048576

local function add(page, position, item)
  local items = page[STREAM_PAGE.ITEMS]
  items[#items + 1], items[#items + 2], page[STREAM_PAGE.POSITION] = position, item, position
end

-- Replaces the reference in a descendant's item with the payload, or the item with a gap.
local function resolve(item)
  local entry_id = item[STREAM_ITEM.VALUE]
  local row = call("XRANGE", KEY.STREAM .. item[STREAM_ITEM.TASK], entry_id, entry_id)[1]
  item[STREAM_ITEM.VALUE] = row and cmsgpack.unpack(streams.value_of(row))[STREAM_ITEM.VALUE] or ""
  if not row then item[STREAM_ITEM.KIND] = STREAM_KIND.GAP end
  bytes_left = bytes_left - #item[STREAM_ITEM.VALUE]
end

local function add_entry(page, row, has_descendants)
  local entry_id, packed = unpack(row), streams.value_of(row)
  local item = cmsgpack.unpack(packed)
  entries_left, bytes_left, page[STREAM_PAGE.POSITION] = entries_left - 1, bytes_left - #packed, entry_id
  if item[STREAM_ITEM.TASK] then
    if not has_descendants or not may_access(item[STREAM_ITEM.QUEUE]) then return end
    if streams.has_payload(item) then resolve(item) end
  end
  add(page, entry_id, item)
end

local function read_entries(page, id, head, has_descendants)
  local key, last_id = KEY.STREAM .. id, head[STREAM_HEAD.LAST_ID]
  local before, entry_id = string.match(page[STREAM_PAGE.POSITION], "^(b?)([1-9].*)$")
  local rows = call("XRANGE", key, entry_id or "-", "+", "COUNT", ENTRIES_PER_RANGE)
  local attempt, first_id = head[STREAM_HEAD.ATTEMPT], rows[1] and rows[1][1]
  if not first_id then
    if not FINISHED_INDEX[head[STREAM_HEAD.STATUS]] then
      return add(page, last_id, streams.item(STREAM_KIND.GAP, attempt))
    end
    add(page, "b" .. last_id, streams.item(STREAM_KIND.GAP, attempt))
    return add(page, last_id, streams.item(STREAM_KIND.STATUS, attempt, head[STREAM_HEAD.STATUS]))
  end
  if entry_id ~= first_id and (entry_id or head[STREAM_HEAD.IS_TRIMMED]) then
    add(page, "b" .. first_id, streams.item(STREAM_KIND.GAP, attempt))
  end
  local n = entry_id == first_id and before == "" and 2 or 1
  while rows[n] and entries_left > 0 and bytes_left > 0 do
    add_entry(page, rows[n], has_descendants)
    if n == ENTRIES_PER_RANGE then
      rows, n = call("XRANGE", key, "(" .. rows[n][1], "+", "COUNT", ENTRIES_PER_RANGE), 0
    end
    n = n + 1
  end
end

local function new_page(queue, position)
  return STREAM_PAGE { QUEUE = queue, POSITION = position, HAS_ENDED = false, ITEMS = {} }
end

-- A task that finished without a stream gets none. Its status has a position that precedes every entry.
local function final_page(id, state, position, final_position)
  local page = new_page(queue_of(state[LANE]), position)
  page[STREAM_PAGE.HAS_ENDED] = true
  if position == final_position then return page end
  if string.find(position, "^b?[1-9]") or (position == "" and streams.may_have_lost(state)) then
    add(page, "0-0", streams.item(STREAM_KIND.GAP, state[ATTEMPTS]))
  end
  add(page, final_position, streams.status_item(id, state))
  return page
end

local function read_page(id, position, has_descendants)
  local head = streams.head_of(id)
  if not head or FINISHED_INDEX[head[STREAM_HEAD.STATUS]] or ARGV[3] == "1" then
    local state = read_state(id)
    if not state or not may_access(queue_of(state[LANE])) then return false end
    local final_position = FINISHED_INDEX[state[STATUS]] and string.format("0-%.0f", state[FINISHED_AT])
    if final_position and (not head or position == final_position) then
      return final_page(id, state, position, final_position)
    end
    head = streams.open(id, state)
  end
  if not may_access(head[STREAM_HEAD.QUEUE]) then return false end
  local is_finished = FINISHED_INDEX[head[STREAM_HEAD.STATUS]] ~= nil
  if has_descendants and head[STREAM_HEAD.FOLLOWED_FROM] == 0 and not is_finished then
    streams.follow(id, head, applied_index)
  end
  local page = new_page(head[STREAM_HEAD.QUEUE], position)
  if position ~= head[STREAM_HEAD.LAST_ID] and entries_left > 0 and bytes_left > 0 then
    read_entries(page, id, head, has_descendants)
  end
  page[STREAM_PAGE.HAS_ENDED] = is_finished and page[STREAM_PAGE.POSITION] == head[STREAM_HEAD.LAST_ID]
  return page
end

local pages = {}
for at = 4, #ARGV, STREAM_READ.LENGTH do
  pages[#pages + 1] =
    read_page(ARGV[at + STREAM_READ.ID], ARGV[at + STREAM_READ.AFTER], ARGV[at + STREAM_READ.HAS_DESCENDANTS] == "1")
end
streams.publish()
return cmsgpack.pack(pages)
