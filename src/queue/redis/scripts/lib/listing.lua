-- Listed tasks: those that a transaction has given an external ID. They are ordered by rank, and indexed by queue and
-- state. The index is derived from `state.listing`, a LISTING record.
--   LISTED  <queue> \0 <sort key> <task ID>
--           \1 <sequence of a parent> \1 <ID of a child that blocks it>
-- A sort key is the digit of a mesh.v1.TaskState, followed by the place of a pending task, or by a time and a tick.
-- The listing of a pending task stores only the digit, because it has the place anyway.
-- For a task on a separate list, ":<list>:" follows the digit. It sorts after the default list, which continues with digits.
--- @uses state.lua: queue_of
--- @defines TASK_ID_LENGTH, listings

local TASK_ID_LENGTH = 26

-- `unflushed` counts the changes to the default lists since the last flush, by queue and digit; see listed-ranges.lua.
local listings = { unflushed = {} }

function listings.range_of(queue, digit)
  local ranges = listings.unflushed[queue] or {}
  local range = ranges[digit]
  if range then return range end
  range = { prefix = queue .. "\0" .. digit, arrivals = 0, departures = 0, trimmed = 0, earliest_ms = math.huge }
  listings.unflushed[queue], ranges[digit] = ranges, range
  return range
end

-- Counts that a task leaves the range in which it was last counted.
function listings.depart(state)
  if not state.counted_key or state.listing[LISTING.LIST] then return end
  local range = listings.range_of(queue_of(state[LANE]), string.sub(state.counted_key, 1, 1))
  range.departures = range.departures + 1
end

-- Returns the digit of a task's mesh.v1.TaskState.
function listings.state_of(state)
  if state.suspension and state.listing and state.listing[LISTING.PARK] ~= 0 then
    return state.suspension[SUSPENSION.FOR_CHILDREN] == 0 and STATE_DIGIT.PARKED or STATE_DIGIT.WAITING_FOR_CHILDREN
  end
  return string.sub("1234?56", state[STATUS], state[STATUS])
end

-- Orders the changes of one entry. Lower ticks are the positions of its submissions.
function listings.tick(entry)
  entry.ticks = (entry.ticks or LIMIT.TASKS_PER_ENTRY) + 1
  return entry[ENTRY.INDEX], entry.ticks
end

-- A place in a rank: at its back, at its front, or before that if `front` is a sort key. Places compare as text, and
-- none is a prefix of another.
function listings.place(rank, front, index, tick)
  if type(front) == "string" then
    local digits = string.gsub(front, ".", function(char)
      return string.format("%03d", string.byte(char) + 1)
    end)
    return string.format("1%07d0", rank) .. digits .. string.format("000%012d%06d", index, tick)
  end
  if front then return string.format("1%07d0%012d%06d", rank, 999999999999 - index, 999999 - tick) end
  return string.format("1%07d1%012d%06d", rank, index, tick)
end

-- The place at the back of a rank that follows from a task's position in the order of submission.
function listings.place_of_submission(rank, state)
  local sequence = tonumber(state[SEQUENCE])
  return listings.place(rank, false, math.floor(sequence / LIMIT.TASKS_PER_ENTRY), sequence % LIMIT.TASKS_PER_ENTRY)
end

-- Updates the place and the sort key after a change. A task that becomes pending joins the back of its rank, unless
-- it was running or has been given a place.
function listings.update(entry, state)
  local listing, status = state.listing, state[STATUS]
  if not state.suspension then listing[LISTING.PARK] = 0 end
  if status ~= PENDING and status ~= RUNNING then
    listing[LISTING.PLACE] = ""
  elseif listing[LISTING.PLACE] == "" then
    listing[LISTING.PLACE] = listings.place(listing[LISTING.RANK], false, listings.tick(entry))
  end
  state.previous = string.sub(listing[LISTING.SORT_KEY], 1, 1)
  local digit = status == PENDING and STATE_DIGIT.PENDING or listings.state_of(state)
  local at_ms = state[status == SCHEDULED and RUN_AT or status == RUNNING and STARTED_AT or FINISHED_AT]
  if status == PENDING then
    listing[LISTING.SORT_KEY] = entry[ENTRY.VERSION] >= RULE.COMPACT_LISTINGS and digit
      or digit .. listing[LISTING.PLACE]
  elseif
    digit ~= state.previous or string.find(listing[LISTING.SORT_KEY], string.format("%014d", at_ms), 2, true) ~= 2
  then
    listing[LISTING.SORT_KEY] = string.format("%s%014d%012d%06d", digit, at_ms, listings.tick(entry))
  end
  if listing[LISTING.SORT_KEY] == state.counted_key or listing[LISTING.LIST] then return end
  listings.depart(state)
  local range = listings.range_of(queue_of(state[LANE]), digit)
  range.arrivals, state.counted_key = range.arrivals + 1, listing[LISTING.SORT_KEY]
  if at_ms < range.earliest_ms then range.earliest_ms = at_ms end
end

-- Sets one of the fields after PARENTAGE, which may be absent.
function listings.set(listing, slot, value)
  for earlier = #listing + 1, slot - 1 do
    listing[earlier] = false
  end
  listing[slot] = value
end

function listings.blockers_prefix(parent_sequence)
  return "\1" .. parent_sequence .. "\1"
end

-- Returns a listed task's members of LISTED. The second is false unless it blocks its parent.
function listings.members(id, state, listing)
  local parentage, sort_key = listing[LISTING.PARENTAGE], listing[LISTING.SORT_KEY]
  local place = sort_key == STATE_DIGIT.PENDING and listing[LISTING.PLACE] or ""
  local list = listing[LISTING.LIST]
  if list then sort_key = string.sub(sort_key, 1, 1) .. ":" .. list .. ":" .. string.sub(sort_key, 2) end
  return queue_of(state[LANE]) .. "\0" .. sort_key .. place .. id,
    parentage ~= 0 and parentage[PARENTAGE.IS_BLOCKING] and listings.blockers_prefix(
      parentage[PARENTAGE.BLOCKED_SEQUENCE]
    ) .. id
end

-- Records what the indexes hold for a task, so that a flush can remove it.
function listings.remember(id, state)
  state.indexed_place, state.counted_key = state.listing[LISTING.PLACE], state.listing[LISTING.SORT_KEY]
  state.indexed_member, state.indexed_blocker = listings.members(id, state, state.listing)
end

-- The number of members of a lexicographic set that sort before `bound`. ZLEXCOUNT is not among the commands that an
-- ACL must allow.
function listings.count_before(set, bound)
  local first = redis.call("ZRANGEBYLEX", set, "[" .. bound, "+", "LIMIT", 0, 1)[1]
  return first and redis.call("ZRANK", set, first) or redis.call("ZCARD", set)
end
