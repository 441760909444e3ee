-- Writes the live output of tasks, outside the Raft log. A task has no stream until it or a descendant writes a chunk,
-- or it gets a reader. From then on, STREAMING lists it until it finishes, and its statuses and progress are added too.
--
-- Each item is also added to the streams of the task's ancestors, so one position resumes a whole branch. Those copies
-- refer to a payload instead of holding it, so that it is erased with its own task.
--- @uses keys.lua: KEY
--- @uses ledger.lua: ledger
--- @uses options.lua: family_of
--- @uses state.lua: FINISHED_INDEX, has_fence, queue_of, read_state
--- @defines streams

local streams = { read_state = read_state } -- apply.lua reads from its working set instead
do
  local ENTRY_OVERHEAD_BYTES, ENTRIES_PER_TRIM = 32, 16
  local call = ledger.unchecked
  local grown = {}

  function streams.head_of(id)
    local stored = call("GET", KEY.STREAM_HEAD .. id)
    return stored and cmsgpack.unpack(stored)
  end

  -- The packed item in a row of XRANGE.
  function streams.value_of(row)
    local _, fields = unpack(row)
    return fields[#fields]
  end

  function streams.item(kind, attempt, value)
    return STREAM_ITEM { KIND = kind, ATTEMPT = attempt, VALUE = value or "", IS_RESTART = false }
  end

  -- A task with a journal replays instead of starting again. Its worker marks the chunks that replace others.
  function streams.status_item(id, state)
    local item = streams.item(STREAM_KIND.STATUS, state[ATTEMPTS], state[STATUS])
    item[STREAM_ITEM.IS_RESTART] = state[STATUS] == RUNNING
      and state[HISTORY] ~= ""
      and call("EXISTS", KEY.STEPS .. id) == 0
    return item
  end

  function streams.has_payload(item)
    return item[STREAM_ITEM.KIND] == STREAM_KIND.CHUNK or item[STREAM_ITEM.KIND] == STREAM_KIND.PROGRESS
  end

  -- Whether the task had started when Redis last lost data.
  function streams.may_have_lost(state)
    local lost_through = state[FENCE] > 0 and tonumber(call("GET", KEY.STREAMS_LOST) or "")
    if not lost_through then return false end
    local first = state[HISTORY] ~= "" and unpack(cmsgpack.unpack(state[HISTORY]))
    return (first and first[ATTEMPT.FENCE] or state[FENCE]) <= lost_through
  end

  local function trim(key, head)
    while head[STREAM_HEAD.BYTES] > STREAM_LIMIT.BYTES do
      local rows = call("XRANGE", key, "-", "(" .. head[STREAM_HEAD.LAST_ID], "COUNT", ENTRIES_PER_TRIM)
      head[STREAM_HEAD.IS_TRIMMED] = true
      if #rows == 0 then head[STREAM_HEAD.BYTES] = 0 end -- the key was evicted
      for _, row in ipairs(rows) do
        head[STREAM_HEAD.BYTES] = head[STREAM_HEAD.BYTES] - #streams.value_of(row) - ENTRY_OVERHEAD_BYTES
      end
      call("XTRIM", key, "MAXLEN", call("XLEN", key) - #rows)
    end
  end

  -- Appends to one stream, and saves its head. Returns the IDs of the entries. They come from the clock, so that a
  -- Redis that has lost entries does not reuse their IDs.
  local function write(id, head, items)
    local key, ids = KEY.STREAM .. id, {}
    for n, item in ipairs(items) do
      local packed = cmsgpack.pack(item)
      ids[n] = call("XADD", key, "*", "i", packed)
      head[STREAM_HEAD.LAST_ID], head[STREAM_HEAD.BYTES] =
        ids[n], head[STREAM_HEAD.BYTES] + #packed + ENTRY_OVERHEAD_BYTES
    end
    trim(key, head)
    call("SET", KEY.STREAM_HEAD .. id, cmsgpack.pack(head))
    if #items > 0 then grown[#grown + 1] = id end
    return ids
  end

  -- Turns an item into the copy for an ancestor.
  local function as_descendant(item, id, queue, entry_id)
    if streams.has_payload(item) then item[STREAM_ITEM.VALUE] = entry_id end
    item[STREAM_ITEM.TASK], item[STREAM_ITEM.QUEUE] = id, queue
    return item
  end

  local function ancestors_of(state)
    local ids = {}
    while state and #ids < STREAM_LIMIT.DEPTH do
      local family = family_of(state)
      if not family or family[FAMILY.PARENT_SEQUENCE] == "" then break end
      ids[#ids + 1], state = family[FAMILY.PARENT], streams.read_state(family[FAMILY.PARENT])
    end
    return ids
  end

  local update

  -- Appends to a task's stream and those of its ancestors. A final status stays the last item of a stream.
  -- An ancestor that was followed before the index `shared_at` already has the items.
  function streams.append(id, head, items, shared_at)
    local last_kind = #items > 0 and items[#items][STREAM_ITEM.KIND]
    if last_kind then head[STREAM_HEAD.ENDS_IN_GAP] = last_kind == STREAM_KIND.GAP end
    local ids = write(id, head, items)
    if #head[STREAM_HEAD.ANCESTORS] == 0 or not last_kind then return end
    local has_output = last_kind ~= STREAM_KIND.STATUS
    for n, item in ipairs(items) do
      as_descendant(item, id, head[STREAM_HEAD.QUEUE], ids[n])
    end
    for _, ancestor in ipairs(head[STREAM_HEAD.ANCESTORS]) do
      local other = streams.head_of(ancestor)
      -- It may have been retried.
      if has_output and other and FINISHED_INDEX[other[STREAM_HEAD.STATUS]] then other = update(ancestor) end
      local followed_from = other and other[STREAM_HEAD.FOLLOWED_FROM]
      if other and not FINISHED_INDEX[other[STREAM_HEAD.STATUS]] then
        if followed_from == 0 or followed_from >= (shared_at or 0) then write(ancestor, other, items) end
      elseif other and has_output and not other[STREAM_HEAD.MISSED] then
        local gap = streams.item(STREAM_KIND.GAP, head[STREAM_HEAD.ATTEMPT])
        other[STREAM_HEAD.MISSED] = as_descendant(gap, id, head[STREAM_HEAD.QUEUE])
        write(ancestor, other, {})
      end
    end
  end

  local function append_progress(id, head)
    local fence, value = string.match(call("GET", KEY.PROGRESS .. id) or "", "^(%d+) (.*)$")
    if tonumber(fence or "") ~= head[STREAM_HEAD.FENCE] then return end
    streams.append(id, head, { streams.item(STREAM_KIND.PROGRESS, head[STREAM_HEAD.ATTEMPT], value) })
  end

  local function new_head(state)
    return STREAM_HEAD {
      QUEUE = queue_of(state[LANE]),
      ANCESTORS = ancestors_of(state),
      LAST_ID = "",
      BYTES = 0,
      IS_TRIMMED = false,
      ENDS_IN_GAP = false,
      NEXT_CHUNK = 0,
      FOLLOWED_FROM = 0,
    }
  end

  -- Creates the stream if necessary, and adds the task's status if it has changed. Returns the head, and whether it has.
  function update(id, state)
    state = state or streams.read_state(id)
    if not state then return nil end
    local stored = streams.head_of(id)
    local head, status = stored or new_head(state), state[STATUS]
    if FINISHED_INDEX[status] then
      call("ZREM", KEY.STREAMING, id)
    else
      call("ZADD", KEY.STREAMING, head[STREAM_HEAD.FOLLOWED_FROM], id)
    end
    if head[STREAM_HEAD.STATUS] == status and head[STREAM_HEAD.FENCE] == state[FENCE] then return head, false end
    head[STREAM_HEAD.STATUS], head[STREAM_HEAD.ATTEMPT], head[STREAM_HEAD.FENCE] = status, state[ATTEMPTS], state[FENCE]
    local missed = head[STREAM_HEAD.MISSED]
    head[STREAM_HEAD.NEXT_CHUNK], head[STREAM_HEAD.MISSED] = 0, nil
    if missed then write(id, head, { missed }) end
    if not stored and streams.may_have_lost(state) then
      write(id, head, { streams.item(STREAM_KIND.GAP, state[ATTEMPTS]) })
    end
    local changed_at = status == RUNNING and state[FENCE] or state[CHANGED]
    streams.append(id, head, { streams.status_item(id, state) }, not stored and changed_at)
    if status == RUNNING then append_progress(id, head) end
    return head, true
  end

  -- Like `update`, and also for the ancestors.
  function streams.open(id, state)
    local ancestors = ancestors_of(state)
    for n = #ancestors, 1, -1 do
      update(ancestors[n])
    end
    return update(id, state)
  end

  -- Adds a gap for each attempt that is about to end without its last chunks. Redis may have lost them in a failover,
  -- or the worker may have been unable to send them, and no later chunk would reveal that.
  function streams.check_chunks(_, command)
    local counts = command[COMMAND.ITEMS]
    for at = 1, #counts, CHUNK_COUNT.LENGTH do
      local id = counts[at + CHUNK_COUNT.ID]
      local state = streams.read_state(id)
      local head = has_fence(state, counts[at + CHUNK_COUNT.FENCE]) and streams.open(id, state)
      if
        head
        and head[STREAM_HEAD.NEXT_CHUNK] < counts[at + CHUNK_COUNT.COUNT]
        and not head[STREAM_HEAD.ENDS_IN_GAP]
      then
        streams.append(id, head, { streams.item(STREAM_KIND.GAP, head[STREAM_HEAD.ATTEMPT]) })
      end
    end
  end

  -- From now on, the stream also gets the statuses and progress of descendants that write no chunks.
  function streams.follow(id, head, index)
    head[STREAM_HEAD.FOLLOWED_FROM] = index
    call("ZADD", KEY.STREAMING, index, id)
    write(id, head, {})
  end

  local is_any_followed
  local function followed_ancestors_of(state)
    if is_any_followed == nil then
      is_any_followed = call("ZRANGEBYSCORE", KEY.STREAMING, 1, "+inf", "LIMIT", 0, 1)[1] ~= nil
    end
    local ids = {}
    for _, id in ipairs(is_any_followed and ancestors_of(state) or {}) do
      if (call("ZSCORE", KEY.STREAMING, id) or "0") ~= "0" then ids[#ids + 1] = id end
    end
    return ids
  end

  -- Wakes the readers of the streams that have grown.
  function streams.publish()
    if #grown > 0 then call("PUBLISH", KEY.STREAMS_CHANNEL, table.concat(grown, " ")) end
    grown = {}
  end

  -- A descendant's status needs no stream of its own, which would cost more memory than the task.
  function streams.on_status(id, state)
    local is_listed = call("ZSCORE", KEY.STREAMING, id)
    local followed = is_listed and {} or followed_ancestors_of(state)
    if is_listed or (#followed > 0 and streams.head_of(id)) then
      update(id, state)
    else
      for _, ancestor in ipairs(followed) do
        local head = streams.head_of(ancestor)
        if head then
          write(ancestor, head, { as_descendant(streams.status_item(id, state), id, queue_of(state[LANE])) })
        end
      end
    end
    streams.publish()
  end

  -- Call it after the progress of a running task has been stored.
  function streams.on_progress(id, state)
    if not call("ZSCORE", KEY.STREAMING, id) and #followed_ancestors_of(state) == 0 then return end
    local head, has_changed = streams.open(id, state)
    if not has_changed then append_progress(id, head) end
  end
end
