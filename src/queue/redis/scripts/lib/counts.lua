-- Counts each queue's scheduled and finished tasks. Pending and running tasks are counted by the sizes of
-- their lanes and of the assignment table.
--- @uses clock.lua: clock_ms
--- @uses keys.lua: KEY
--- @uses ledger.lua: ledger
--- @uses state.lua: queue_of
--- @defines HAS_COUNT, count_transition, write_counts

local HAS_COUNT = { [SCHEDULED] = true, [COMPLETED] = true, [DEAD] = true, [CANCELLED] = true }

local count_transition, write_counts
do
  -- Lane -> status -> change, for all tasks and for those that a running audit has counted.
  local tallies, audit_tallies = {}, {}
  -- The sequence that the audit has reached, or nil if none is running. See counting-next.lua.
  local audited_sequence = tonumber(ledger.unchecked("HGET", KEY.COUNTING, "after"))

  local function add_change(changes, lane, before, after)
    local lane_deltas = changes[lane]
    if not lane_deltas then
      lane_deltas = {}
      changes[lane] = lane_deltas
    end
    if HAS_COUNT[before] then lane_deltas[before] = (lane_deltas[before] or 0) - 1 end
    if HAS_COUNT[after] then lane_deltas[after] = (lane_deltas[after] or 0) + 1 end
  end

  -- Counts a status change. `before` or `after` is nil if the task does not exist.
  function count_transition(state, before, after)
    if not (HAS_COUNT[before] or HAS_COUNT[after]) then return end
    add_change(tallies, state[LANE], before, after)
    if audited_sequence and tonumber(state[SEQUENCE]) <= audited_sequence then
      add_change(audit_tallies, state[LANE], before, after)
    end
  end

  -- Counts use a sorted set, whose encoding depends only on its content. A hash would depend on insertion
  -- order.
  function write_counts()
    for lane, lane_deltas in pairs(tallies) do
      local key = KEY.COUNTS .. queue_of(lane)
      for status, delta in pairs(lane_deltas) do
        if delta ~= 0 and tonumber(redis.call("ZINCRBY", key, delta, status)) == 0 then
          redis.call("ZREM", key, status)
        end
      end
    end
    for lane, lane_deltas in pairs(audit_tallies) do
      for status, delta in pairs(lane_deltas) do
        redis.call("HINCRBY", KEY.COUNTED, status .. ":" .. queue_of(lane), delta)
      end
    end
    tallies, audit_tallies = {}, {}
    local deadline_ms = audited_sequence and tonumber(redis.call("HGET", KEY.COUNTING, "deadline_ms"))
    if deadline_ms and deadline_ms <= clock_ms() then
      redis.call("UNLINK", KEY.COUNTING, KEY.COUNTED)
      audited_sequence = nil
    end
  end
end
