-- Counts each queue's scheduled and finished tasks. Pending and running tasks are counted by the sizes of
-- their lanes and of the assignment table.
--- @include "clock.lua"
--- @include "state.lua"
local HAS_COUNT = { [SCHEDULED] = true, [COMPLETED] = true, [DEAD] = true, [CANCELLED] = true }

local function queue_of(lane)
  return string.match(lane, ":(.*)$")
end

local tally, write_counts
do
  -- Lane -> status -> change, for all tasks and for those that a running audit has counted.
  local tallies, audit_tallies = {}, {}
  -- The sequence that the audit has reached, or nil if none is running. See counting-next.lua.
  local counted_to = tonumber(redis.call("HGET", COUNTING, "after"))

  local function add_change(changes, lane, before, now)
    local of_lane = changes[lane]
    if not of_lane then
      of_lane = {}
      changes[lane] = of_lane
    end
    if HAS_COUNT[before] then of_lane[before] = (of_lane[before] or 0) - 1 end
    if HAS_COUNT[now] then of_lane[now] = (of_lane[now] or 0) + 1 end
  end

  -- Counts a status change. `before` or `now` is nil if the task does not exist.
  function tally(state, before, now)
    if not (HAS_COUNT[before] or HAS_COUNT[now]) then return end
    add_change(tallies, state[LANE], before, now)
    if counted_to and tonumber(state[SEQUENCE]) <= counted_to then
      add_change(audit_tallies, state[LANE], before, now)
    end
  end

  -- Counts use a sorted set, whose encoding depends only on its content. A hash would depend on insertion
  -- order.
  function write_counts()
    for lane, of_lane in pairs(tallies) do
      local key = COUNTS .. queue_of(lane)
      for status, change in pairs(of_lane) do
        if change ~= 0 and tonumber(redis.call("ZINCRBY", key, change, status)) == 0 then
          redis.call("ZREM", key, status)
        end
      end
    end
    for lane, of_lane in pairs(audit_tallies) do
      for status, change in pairs(of_lane) do
        redis.call("HINCRBY", COUNTED, status .. ":" .. queue_of(lane), change)
      end
    end
    tallies, audit_tallies = {}, {}
    -- An audit of an older release has a TTL instead of a deadline.
    local deadline_ms = counted_to and tonumber(redis.call("HGET", COUNTING, "deadline_ms"))
    if deadline_ms and deadline_ms <= clock_ms() then
      redis.call("UNLINK", COUNTING, COUNTED)
      counted_to = nil
    end
  end
end
