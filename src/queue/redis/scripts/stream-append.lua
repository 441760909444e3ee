-- Appends the chunks of running attempts to their streams. See streams.lua.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1…2] see stream-calls.lua
-- ARGV[3]  "drop" to store a gap instead of the chunks, which a full Redis accepts; otherwise "store"
-- ARGV[4…] a STREAM_APPEND group and its chunks, and so on
--- @uses state.lua: has_fence, queue_of, read_state
--- @uses stream-calls.lua: may_access
--- @uses streams.lua: streams

local is_full = ARGV[3] == "drop"
if is_full then
  --- @include "allow-oom.lua"
end

-- Returns false unless the attempt is running.
local function running_head(id, fence)
  local head = streams.head_of(id)
  if head and head[STREAM_HEAD.STATUS] == RUNNING and head[STREAM_HEAD.FENCE] == fence then
    return may_access(head[STREAM_HEAD.QUEUE]) and head
  end
  local state = read_state(id)
  return has_fence(state, fence) and may_access(queue_of(state[LANE])) and streams.open(id, state)
end

local function append(id, head, sequence, first, count)
  local attempt, expected, items = head[STREAM_HEAD.ATTEMPT], head[STREAM_HEAD.NEXT_CHUNK], {}
  if sequence + count <= expected then return end
  head[STREAM_HEAD.NEXT_CHUNK] = sequence + count
  if (is_full or sequence > expected) and not head[STREAM_HEAD.ENDS_IN_GAP] then
    items[#items + 1] = streams.item(STREAM_KIND.GAP, attempt)
  end
  for n = math.max(0, expected - sequence), is_full and -1 or count - 1 do
    items[#items + 1] = streams.item(STREAM_KIND.CHUNK, attempt, ARGV[first + n])
  end
  streams.append(id, head, items)
end

local at = 4
while at < #ARGV do
  local id, count = ARGV[at + STREAM_APPEND.ID], tonumber(ARGV[at + STREAM_APPEND.COUNT])
  local head = running_head(id, tonumber(ARGV[at + STREAM_APPEND.FENCE]))
  if head then append(id, head, tonumber(ARGV[at + STREAM_APPEND.SEQUENCE]), at + STREAM_APPEND.LENGTH, count) end
  at = at + STREAM_APPEND.LENGTH + count
end
streams.publish()
