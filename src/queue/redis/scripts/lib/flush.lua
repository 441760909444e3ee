-- Writes the changed tasks of the working set and moves them between the status sets. A script flushes once, at
-- its end, unless a command has to read one of these sets.
--- @uses backlog-index.lua: backlog_member, blocks_key, order_members, order_prefix
--- @uses before-images.lua: save_images
--- @uses counts.lua: count_transition, write_counts
--- @uses dump-record.lua: dump
--- @uses keys.lua: KEY
--- @uses ledger.lua: ledger
--- @uses listed-keys.lua: listed_keys
--- @uses listing.lua: listings
--- @uses options.lua: family_of, has_due_time, index_options, is_awaited, is_held, retention_of
--- @uses state.lua: FINISHED_INDEX, STATUS_INDEX, pack_state, queue_of
--- @uses working-set.lua: add, argument_lists, call_in_chunks, changed, is_changed, stored_status, tasks
--- @defines flush, is_removed, unindex

local flush, unindex
local is_removed = {} -- the tasks whose keys the next flush deletes, as a set and as a list
do
  -- What the next flush writes. Between flushes, only removals add to these.
  local adds, removes, changed_lanes, lanes_with_new_tasks = argument_lists(), argument_lists(), {}, {}

  -- Caches the key of each lane for the duration of a batch.
  local lane_keys = {}

  local function status_set_of(state, status)
    local key = STATUS_INDEX[status] or lane_keys[state[LANE]]
    if not key then
      key = KEY.PENDING_IN .. state[LANE]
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

  -- A lane is listed while it holds a task, and a queue once it has had one. Call it after the removals.
  local function list_lanes()
    for key in pairs(changed_lanes) do
      local name = string.sub(key, #KEY.PENDING_IN + 1)
      if rawget(adds, key) then
        add(adds[KEY.LANES], "0", name)
      elseif redis.call("EXISTS", key) == 0 then
        redis.call("ZREM", KEY.LANES, name)
      end
    end
    for lane in pairs(lanes_with_new_tasks) do
      add(adds[KEY.QUEUES], "0", queue_of(lane))
    end
  end

  local function replace_member(old, new)
    if old == new then return end
    if old then add(removes[KEY.LISTED], old) end
    if new then add(adds[KEY.LISTED], "0", new) end
  end

  local function unindex_finished(id, state, status)
    local key, _, queue_set = retention_of(state, status)
    add(removes[key], id)
    if queue_set then add(removes[queue_set], id) end
  end

  -- Takes a task out of the sets of its stored status, or records that it is new.
  local function leave_status(id, state, before)
    if not before then
      lanes_with_new_tasks[state[LANE]] = true
      return
    end
    local key = status_set_of(state, before)
    add(removes[key], id)
    if before == PENDING then
      changed_lanes[key] = true
      add(removes[KEY.BACKLOG], backlog_member(id, state, state.indexed_place or state[SEQUENCE]))
    elseif before == SCHEDULED then
      add(removes[KEY.DUE], id)
    elseif before ~= RUNNING then
      unindex_finished(id, state, before)
      if before == COMPLETED then add(removes[KEY.HELD], id) end
    end
  end

  -- Drops a task from the working set. The next flush deletes its keys, and takes it out of the sets of its status.
  function unindex(id)
    local state, before = tasks[id], stored_status[id]
    count_transition(state, before, nil)
    leave_status(id, state, before)
    if before then add(removes[KEY.ALL], id) end
    if state.listing then
      listings.depart(state)
      replace_member(before and state.indexed_member, nil)
      replace_member(before and state.indexed_blocker, nil)
      local key = listed_keys.key_of(state)
      if key then listed_keys.ids[key] = false end
      if key and before then add(removes[KEY.LISTED_KEYS], key) end
    end
    local prefix = before and not FINISHED_INDEX[before] and order_prefix(state)
    if prefix then add(removes[KEY.KEY_ORDER], order_members(id, state, prefix)) end
    tasks[id], stored_status[id], is_removed[id], is_removed[#is_removed + 1] = false, nil, true, id
  end

  local function delete_removed_keys()
    local key_prefixes = TASK_KEY_PREFIXES
    local keys, count, stride = {}, 0, #key_prefixes
    for position, id in ipairs(is_removed) do
      for n = 1, stride do
        keys[count + n] = key_prefixes[n] .. id
      end
      count = count + stride
      if count + stride > MAX_ARGS or position == #is_removed then
        ledger.unchecked("UNLINK", unpack(keys))
        ledger.forget(keys, stride)
        keys, count = {}, 0
      end
    end
    if redis.call("EXISTS", KEY.NOTICED) == 1 then call_in_chunks("ZREM", KEY.NOTICED, is_removed) end
    if redis.call("EXISTS", KEY.STREAMING) == 1 then call_in_chunks("ZREM", KEY.STREAMING, is_removed) end
    is_removed = {}
  end

  local function index_task(id, state, before)
    local status, sequence = state[STATUS], state[SEQUENCE]
    if before ~= status then
      count_transition(state, before, status)
      leave_status(id, state, before)
      if not before then add(adds[KEY.ALL], sequence, id) end
      local key = status_set_of(state, status)
      add(adds[key], sequence, id)
      if status == PENDING then
        changed_lanes[key] = true
        add(adds[KEY.BACKLOG], "0", backlog_member(id, state))
      end
    elseif status == PENDING and state.listing and state.listing[LISTING.PLACE] ~= state.indexed_place then
      add(removes[KEY.BACKLOG], backlog_member(id, state, state.indexed_place or sequence))
      add(adds[KEY.BACKLOG], "0", backlog_member(id, state))
    end
    if state.listing then
      local old_member, old_blocker = before and state.indexed_member, before and state.indexed_blocker
      listings.remember(id, state)
      replace_member(old_member, state.indexed_member)
      replace_member(old_blocker, state.indexed_blocker)
      local key = not before and listed_keys.key_of(state)
      if key then add(adds[KEY.LISTED_KEYS], key, id) end
    end
    local prefix = not (before == PENDING and status == RUNNING) and order_prefix(state)
    if prefix then
      local own, shared = order_members(id, state, prefix)
      if blocks_key(state) then
        add(adds[KEY.KEY_ORDER], "0", own)
        if shared then add(adds[KEY.KEY_ORDER], "0", shared) end
      else
        add(removes[KEY.KEY_ORDER], own, shared)
      end
    end
    if FINISHED_INDEX[status] then
      local held = state[OPTIONS] ~= "" and is_held(state)
      if not held then
        local key, score, queue_set = retention_of(state, status)
        add(adds[key], time_text(score), id)
        if queue_set then add(adds[queue_set], time_text(state[FINISHED_AT]), id) end
      elseif before == status then
        unindex_finished(id, state, status)
      end
      -- Awaited tasks are in SETTLING instead.
      if held and status == COMPLETED and not is_awaited(state) then
        add(adds[KEY.HELD], sequence, id)
      elseif before == COMPLETED then
        add(removes[KEY.HELD], id)
      end
    end
    if state[OPTIONS] ~= "" then
      index_options(id, state, before)
      local family = not before and family_of(state)
      if family and family[FAMILY.PARENT] ~= "" then
        add(adds[KEY.CHILDREN_OF .. family[FAMILY.PARENT]], sequence, id)
      end
    end
    if status == SCHEDULED and has_due_time(state) then
      add(adds[KEY.DUE], time_text(state[RUN_AT]), id)
    elseif status == SCHEDULED and before == SCHEDULED then
      add(removes[KEY.DUE], id)
    end
  end

  function flush()
    if #changed == 0 and #is_removed == 0 then return write_counts() end
    local writes, count = {}, 0
    for n = 1, #changed do
      local id = changed[n]
      local state = tasks[id]
      if state then
        writes[count + 1], writes[count + 2], count = KEY.STATE .. id, state.packed or pack_state(state), count + 2
        index_task(id, state, stored_status[id])
        stored_status[id] = state[STATUS]
      end
      is_changed[id] = nil
    end
    if dump then save_images(changed) end
    if #is_removed > 0 then delete_removed_keys() end
    call_in_chunks("MSET", nil, writes)
    for _, key in ipairs(removes) do
      call_in_chunks(key == KEY.LISTED_KEYS and "HDEL" or "ZREM", key, removes[key])
    end
    list_lanes()
    for _, key in ipairs(adds) do
      call_in_chunks(key == KEY.LISTED_KEYS and "HSET" or "ZADD", key, adds[key])
    end
    write_counts()
    changed, listings.unflushed = {}, {}
    adds, removes, changed_lanes, lanes_with_new_tasks = argument_lists(), argument_lists(), {}, {}
  end
end
