-- Pages through a range of LISTED, for queries and for transactions. A cursor has the number of members that the slice
-- still had, so that later arrivals do not prolong it, and the last member that was used.
--- @uses keys.lua: KEY
--- @uses listing.lua: TASK_ID_LENGTH, listings
--- @defines slice_of

-- Returns the size of the range, the task IDs of the page, and a function that returns the cursor after the first `n`
-- of them. That is "" at the end of the slice.
local function slice_of(prefix, from, to, is_reversed, start, stop, limit, cursor)
  local first = listings.count_before(KEY.LISTED, prefix .. from)
  local count = math.max(0, listings.count_before(KEY.LISTED, prefix .. to) - first)
  local remaining, last_member = string.match(cursor, "^(%d+) (.*)$")
  if remaining then
    local position = listings.count_before(KEY.LISTED, prefix .. last_member .. (is_reversed and "" or "\0")) - first
    start = math.max(0, is_reversed and count - position or position)
    stop = start + remaining - 1
  else
    start, stop = start < 0 and math.max(0, count + start) or start, stop < 0 and count + stop or stop
  end
  stop = math.min(stop, count - 1)
  local size, ids = math.min(limit, stop - start + 1), {}
  local lowest = first + (is_reversed and count - start - size or start)
  local members = size > 0 and redis.call("ZRANGE", KEY.LISTED, lowest, lowest + size - 1)
  local function member_at(n)
    return members[is_reversed and size + 1 - n or n]
  end
  for n = 1, size do
    ids[n] = string.sub(member_at(n), -TASK_ID_LENGTH)
  end
  local function cursor_after(n)
    if n == 0 or start + n > stop then return "" end
    return string.format("%d ", stop - start - n + 1) .. string.sub(member_at(n), #prefix + 1)
  end
  return count, ids, cursor_after
end
