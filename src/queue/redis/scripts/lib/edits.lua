-- Changes to a task that is waiting: an edit, and the merging of debounced submissions. Both rewrite its
-- stored definition. Most calls need neither, so the functions are defined on first use.
--- @uses backlog-index.lua: varint_at
--- @uses before-images.lua: save_data_image
--- @uses dump-record.lua: dump
--- @uses flush.lua: flush
--- @uses kept-keys.lua: RESEND_PREFIX, delete_key, store_key, task_of_key, variable_of
--- @uses keys.lua: KEY, VARIABLE_MARK
--- @uses options.lua: is_finished, is_waiting, options_of, set_options
--- @uses outcome.lua: mark_changed, report
--- @uses state.lua: queue_of
--- @uses working-set.lua: load, tasks, touch
--- @defines edits

local DATA_TAG, PRIORITY_TAG, EDITED_TAG = 26, 40, 392 -- protobuf tags of TaskDefinition
local WAKE_EVENT = "^taskmesh:wake:"

local edits = {}
setmetatable(edits, {
  __index = function(_, name)
    -- Returns a field's start and the position after it. If it is absent, both are its insertion point.
    local function field_span(bytes, tag)
      local at = 1
      while at <= #bytes do
        local start = at
        local field_tag, value
        field_tag, at = varint_at(bytes, at)
        if field_tag > tag then return start, start end
        value, at = varint_at(bytes, at)
        if field_tag % 8 == 2 then at = at + value end
        if field_tag == tag then return start, at end
      end
      return at, at
    end

    edits.field_span = field_span

    -- `encoded` includes the tag, or is "" to remove the field.
    function edits.set_field(state, tag, encoded)
      local start, rest = field_span(state[DEFINITION], tag)
      state[DEFINITION] = string.sub(state[DEFINITION], 1, start - 1) .. encoded .. string.sub(state[DEFINITION], rest)
    end

    local function varint(value)
      if value < 128 then return string.char(value) end
      return string.char(value % 128 + 128) .. varint(math.floor(value / 128))
    end

    -- Sets a field to a string or a number.
    function edits.set_value(state, tag, value)
      local encoded = type(value) == "string" and varint(#value) .. value or varint(value)
      edits.set_field(state, tag, varint(tag) .. encoded)
    end

    function edits.text_field(bytes, tag)
      local from, to = field_span(bytes, tag)
      if from == to then return "" end
      local _, length_at = varint_at(bytes, from)
      return string.sub(bytes, select(2, varint_at(bytes, length_at)), to - 1)
    end

    local function copy_field(state, source, tag)
      local from, to = field_span(source, tag)
      edits.set_field(state, tag, string.sub(source, from, to - 1))
    end

    -- Marks a task as more than its submission. A listed task that has variables or children is marked too, so that its
    -- worker knows to read them.
    function edits.mark_edited(entry, id)
      local start, rest = field_span(tasks[id][DEFINITION], EDITED_TAG)
      if start < rest then return end
      edits.set_field(tasks[id], EDITED_TAG, "\136\3\1")
      touch(entry, id)
      -- The leader must learn that the definition in the log is outdated.
      if tasks[id].listing then report(entry, OUTCOME.PROMOTED, id) end
    end

    -- `data_position` is that of large data among the payload arguments, or 0 if `source` contains the data.
    local function replace_data(entry, id, source, data_position)
      if dump then save_data_image(id, tasks[id], true) end
      copy_field(tasks[id], source, DATA_TAG)
      if data_position > 0 then
        redis.call("SET", KEY.DATA .. id, ARGV[6 + data_position])
      else
        redis.call("DEL", KEY.DATA .. id)
      end
      touch(entry, id)
    end

    local function reschedule(entry, id, run_at)
      local state = tasks[id]
      local is_due = run_at <= entry[ENTRY.AT_MS] and not is_waiting(state)
      local status = is_due and PENDING or SCHEDULED
      local is_same_status = state[STATUS] == status
      state[STATUS], state[RUN_AT] = status, run_at
      if is_same_status then
        touch(entry, id)
      else
        mark_changed(entry, id)
      end
      if run_at > entry[ENTRY.AT_MS] then report(entry, OUTCOME.WAKE_TIMES, run_at) end
    end

    -- A pending task leaves its lane first, because flush finds the lane in the state.
    local function move_to_priority(entry, id, priority)
      local state, status = tasks[id], tasks[id][STATUS]
      if status == PENDING then state[STATUS] = SCHEDULED end
      touch(entry, id)
      flush()
      state[STATUS], state[LANE] = status, priority .. ":" .. queue_of(state[LANE])
      touch(entry, id)
    end

    -- Whether a suspended task waits for anything other than the end of a snooze.
    local function has_waits(suspension)
      if suspension[SUSPENSION.FOR_CHILDREN] ~= 0 or #suspension[SUSPENSION.FOR_SLEEPS] > 0 then return true end
      if #(suspension[SUSPENSION.FOR_RETRIES] or {}) > 0 then return true end
      for _, event in ipairs(suspension[SUSPENSION.FOR_EVENTS]) do
        if not string.find(event, WAKE_EVENT) then return true end
      end
      return suspension[SUSPENSION.IS_TIMED] == 0
    end

    -- Replaces the data or the priority (-1: unchanged) of a task that is not running.
    function edits.redefine(entry, id, source, has_data, data_position, priority)
      if has_data then replace_data(entry, id, source, data_position) end
      if priority >= 0 then
        copy_field(tasks[id], source, PRIORITY_TAG)
        move_to_priority(entry, id, priority)
      end
      if has_data or priority >= 0 then edits.mark_edited(entry, id) end
    end

    local function is_bullmq_job(state)
      local _, at = varint_at(state[DEFINITION], field_span(state[DEFINITION], 18) + 1) -- the tag of its type
      return string.sub(state[DEFINITION], at, at + 6) == "bullmq:"
    end

    -- Returns a REJECTION, or nil if the task was changed. The leader has evicted the task from memory, and is notified
    -- if it is pending afterwards.
    --- @unpacks EDIT_VALUES
    function edits.edit(entry, id, source, has_data, data_position, priority, run_at)
      local state = tasks[id]
      if not state then return REJECTION.NO_TASK end
      if is_finished(state) then return REJECTION.FINISHED end
      -- A follow-up would run last, with older data.
      local debounce = has_data and entry[ENTRY.VERSION] >= RULE.DATA_AGE and options_of(state)[OPTION.DEBOUNCE]
      if debounce and edits.newest_of(debounce[DEBOUNCE.KEY]) ~= id then return REJECTION.HAS_FOLLOW_UP end
      if state[STATUS] == RUNNING then return REJECTION.RUNNING end
      if run_at >= 0 and state.suspension and has_waits(state.suspension) then return REJECTION.SUSPENDED end
      edits.redefine(entry, id, source, has_data, data_position, priority)
      if has_data and entry[ENTRY.VERSION] >= RULE.EDITED_JOB_DATA and is_bullmq_job(state) then
        -- The data that a BullMQ job stored while it was active would hide the edit. See contract/jobs.ts.
        local key = VARIABLE_MARK .. queue_of(state[LANE]) .. VARIABLE_MARK .. id .. VARIABLE_MARK .. "job/data"
        if variable_of(key, entry[ENTRY.AT_MS]) then delete_key(key) end
      end
      if run_at >= 0 then reschedule(entry, id, run_at) end
      report(entry, OUTCOME.PROMOTED, id)
    end

    -- The newest unfinished task of a debounce key. The set also lists some finished tasks.
    function edits.newest_of(key)
      local ids = redis.call("ZRANGE", KEY.DEBOUNCING .. key, 0, -1)
      load(ids)
      for i = #ids, 1, -1 do
        local id = ids[i]
        if tasks[id] and not is_finished(tasks[id]) then return id end
      end
    end

    -- Marks the data of the key's tasks as outdated, which prevents their retry after the newer task is removed too.
    local function supersede(entry, key, may_match)
      for _, id in ipairs(redis.call("ZRANGE", KEY.DEBOUNCING .. key, 0, -1)) do
        local options = tasks[id] and tasks[id][STATUS] ~= COMPLETED and may_match(tasks[id]) and options_of(tasks[id])
        if options and options[OPTION.DEBOUNCE][DEBOUNCE.DATA_AGE] == DATA_AGE.NEWEST then
          options[OPTION.DEBOUNCE][DEBOUNCE.DATA_AGE] = DATA_AGE.OUTDATED
          set_options(tasks[id], options)
          touch(entry, id)
        end
      end
    end

    -- Returns the task that a submission is merged into, or else nil and the options of its new task.
    -- A task that has started may have acted on its data, so a new task follows it. A pending task is not
    -- postponed, because the leader may already be assigning it. Returns "" if `may_match` rejects the key's task.
    function edits.debounce(entry, options, id, sequence, run_at, definition, data_position, may_match)
      local key, at_ms = options[OPTION.DEBOUNCE][DEBOUNCE.KEY], entry[ENTRY.AT_MS]
      local merged_into = task_of_key(RESEND_PREFIX .. id, at_ms)
      if merged_into then return merged_into end
      local newest = edits.newest_of(key)
      local state = newest and tasks[newest]
      if state and not may_match(state) then return "" end
      if not state or state[FENCE] ~= 0 then
        options[OPTION.CANCEL_ON_FAILURE], options[OPTION.WAITS] = 0, { newest }
        if entry[ENTRY.VERSION] >= RULE.DATA_AGE then
          supersede(entry, key, may_match)
          options[OPTION.DEBOUNCE][DEBOUNCE.DATA_AGE] = DATA_AGE.NEWEST
        end
        redis.call("ZADD", KEY.DEBOUNCING .. key, sequence, id)
        return nil, cmsgpack.pack(options)
      end
      replace_data(entry, newest, definition, data_position)
      if state[STATUS] == SCHEDULED then
        local latest = options_of(state)[OPTION.DEBOUNCE][DEBOUNCE.LATEST_RUN_AT]
        reschedule(entry, newest, latest > 0 and math.min(run_at, latest) or run_at)
        if state[STATUS] == PENDING then report(entry, OUTCOME.PROMOTED, newest) end
      end
      store_key(RESEND_PREFIX .. id, newest, at_ms, at_ms + LIMIT.RESEND_WINDOW_MS)
      return newest
    end

    return rawget(edits, name)
  end,
})
