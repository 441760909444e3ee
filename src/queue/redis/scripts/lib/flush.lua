-- Writes the changed tasks of the working set and moves them between the status sets.
--- @include "working-set.lua"
--- @include "options.lua"
--- @include "counts.lua"
--- @include "backlog-index.lua"

local flush, unlist_finished
do
  -- Caches the key of each lane for the duration of a batch.
  local lane_keys = {}

  local function index_of(state, status)
    local key = STATUS_INDEX[status] or lane_keys[state[LANE]]
    if not key then
      key = PENDING_IN .. state[LANE]
      lane_keys[state[LANE]] = key
    end
    return key
  end

  -- Caches times as text for ZADD. A number would be formatted to 17 digits per task, and most tasks share a
  -- time.
  local times = {}

  local function time_text(ms)
    local text = times[ms]
    if not text then
      text = string.format("%.0f", ms)
      times[ms] = text
    end
    return text
  end

  -- A lane is listed while it holds a task.
  local function list_lane(key)
    local name = string.sub(key, #PENDING_IN + 1)
    if redis.call("EXISTS", key) == 1 then
      redis.call("ZADD", LANES, 0, name)
    else
      redis.call("ZREM", LANES, name)
    end
  end

  function unlist_finished(removes, id, state, status)
    local key, _, of_queue = retention_of(state, status)
    add(removes.of(key), id)
    if of_queue then add(removes.of(of_queue), id) end
  end

  function flush()
    local writes, adds, removes, lanes, new_in = {}, argument_lists(), argument_lists(), {}, {}
    for n, id in ipairs(changed) do
      local state, before = tasks[id], stored_status[id]
      local now, sequence = state[STATUS], state[SEQUENCE]
      writes[2 * n - 1], writes[2 * n] = STATE .. id, pack_state(state)
      if before ~= now then
        tally(state, before, now)
        if before then
          local key = index_of(state, before)
          add(removes.of(key), id)
          if before == PENDING then lanes[key] = true end
        else
          new_in[state[LANE]] = true
          add(adds.of(ALL), sequence, id)
        end
        local key = index_of(state, now)
        add(adds.of(key), sequence, id)
        if now == PENDING then
          lanes[key] = true
          add(adds.of(BACKLOG), "0", backlog_member(id, state))
        elseif before == PENDING then
          add(removes.of(BACKLOG), backlog_member(id, state))
        end
      end
      local prefix = not (before == PENDING and now == RUNNING) and order_prefix(state)
      if prefix then
        local own, shared = order_members(id, state, prefix)
        if blocks_key(state) then
          add(adds.of(KEY_ORDER), "0", own)
          if shared then add(adds.of(KEY_ORDER), "0", shared) end
        else
          add(removes.of(KEY_ORDER), own, shared)
        end
      end
      if ENDED_INDEX[now] then
        local held = state[OPTIONS] ~= "" and is_held(state)
        if not held then
          local key, score, of_queue = retention_of(state, now)
          add(adds.of(key), time_text(score), id)
          if of_queue then add(adds.of(of_queue), time_text(state[FINISHED_AT]), id) end
        elseif before == now then
          unlist_finished(removes, id, state, now)
        end
        -- An older release finds awaited tasks in SETTLING.
        if held and now == COMPLETED and not is_awaited(state) then
          add(adds.of(HELD), sequence, id)
        elseif before == COMPLETED then
          add(removes.of(HELD), id)
        end
      end
      -- One batch may retry a task and finish it with a different status.
      if before ~= now and ENDED_INDEX[before] then unlist_finished(removes, id, state, before) end
      if state[OPTIONS] ~= "" then
        index_options(id, state, before)
        local family = not before and family_of(state)
        if family and family[PARENT] ~= "" then add(adds.of(CHILDREN_OF .. family[PARENT]), sequence, id) end
      end
      if now == SCHEDULED and has_due_time(state) then
        add(adds.of(DUE), time_text(state[RUN_AT]), id)
      elseif before == SCHEDULED then
        add(removes.of(DUE), id)
      end
      stored_status[id], is_changed[id] = now, nil
    end
    if dump then keep_images(changed) end
    changed = {}
    for first = 1, #writes, MAX_ARGS do
      redis.call("MSET", unpack(writes, first, math.min(first + MAX_ARGS - 1, #writes)))
    end
    for _, key in ipairs(removes.keys) do in_chunks("ZREM", key, removes[key]) end
    for _, key in ipairs(adds.keys) do in_chunks("ZADD", key, adds[key]) end
    for key in pairs(lanes) do list_lane(key) end
    write_counts()
    for lane in pairs(new_in) do
      redis.call("ZADD", QUEUES, 0, queue_of(lane)) -- listed once it has had a task
    end
  end
end
