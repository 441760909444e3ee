-- Records every task change in batch order, and appends the changes of each log entry to the event stream in
-- the same atomic step. event-record.ts decodes them.
--
-- Field "e" of a record is an EVENT_RECORD in MessagePack.
-- Field "d" is present if changes have details. It alternates between a position in the record and its DETAILS.
-- Field "a" is present if the changes ended attempts (see add_ended_attempt). The record's ID is <log index>-<position
-- of its first change in the entry>. The same log produces the same records.
-- Every node with a watcher reads all records, so a large result is "" in its DETAILS, and is kept in EVENT_RESULTS.
--- @uses attempt-history.lua: truncate_utf8
--- @uses keys.lua: KEY
--- @defines append_events, previous_event_index, record_change, record_notice, type_of

local previous_event_index -- set by apply.lua
local record_change, record_notice, append_events, type_of
do
  local records, record, remaining = {}, nil, 0
  local RECORD_OVERHEAD_BYTES = 128 -- its ID, and its member of LARGE_EVENTS
  local MAX_RESULT_BYTES = 1572864 -- holds an encrypted result of 1 MiB
  local ended_attempts, all_details = {}, {} -- by record number
  local large_results = {} -- of the current entry
  local byte, sub = string.byte, string.sub
  local run, run_size, run_status, run_attempts, run_worker, run_lane, run_type

  -- Adds an attempt that ended without completing its task. The list consists of ENDED_ATTEMPTS groups, because
  -- many attempts are often lost for the same reason.
  local function add_ended_attempt(list, change, attempt, outcome, message)
    local MAX_ERROR_BYTES = 200
    local at, text = #list + 1 - ENDED_ATTEMPTS.LENGTH, truncate_utf8(message, MAX_ERROR_BYTES)
    if list[at + ENDED_ATTEMPTS.OUTCOME] ~= outcome or list[at + ENDED_ATTEMPTS.ERROR] ~= text then
      at = at + ENDED_ATTEMPTS.LENGTH
      list[at + ENDED_ATTEMPTS.OUTCOME], list[at + ENDED_ATTEMPTS.ERROR] = outcome, text
      list[at + ENDED_ATTEMPTS.CHANGES] = {}
    end
    local group = list[at + ENDED_ATTEMPTS.CHANGES]
    group[#group + 1] = change
    group[#group + 1] = attempt
    return list
  end

  -- Reads the type, field 2 of the definition. It follows the ID (field 1), whose tag and length take 1 byte
  -- each.
  function type_of(id, definition)
    local at = #id + 3
    local tag, length, length_high = byte(definition, at, at + 2)
    if tag ~= 18 then return "" end
    if length < 128 then return sub(definition, at + 2, at + 1 + length) end
    return sub(definition, at + 3, at + 2 + length - 128 + 128 * length_high)
  end

  -- Records a task's current state as a change.
  function record_change(id, state, details)
    local status, attempts, worker, lane = state[STATUS], state[ATTEMPTS], state[WORKER], state[LANE]
    local type = status == 0 and "" or type_of(id, state[DEFINITION])
    if remaining == 0 then
      record, remaining, run_status =
        EVENT_RECORD { PREVIOUS = 0, AT_MS = 0, IS_LAST = false }, LIMIT.CHANGES_PER_RECORD, nil
      records[#records + 1] = record
    end
    if state.ended then
      ended_attempts[#records] =
        add_ended_attempt(ended_attempts[#records] or {}, LIMIT.CHANGES_PER_RECORD - remaining, unpack(state.ended))
      state.ended = nil
    end
    if details then
      if #(details[DETAILS.RESULT] or "") > MAX_RESULT_BYTES then
        local position = #records * LIMIT.CHANGES_PER_RECORD - remaining
        large_results[#large_results + 1] = { position = position, text = details[DETAILS.RESULT] }
        details[DETAILS.RESULT] = ""
      end
      local list = all_details[#records] or {}
      all_details[#records], list[#list + 1], list[#list + 2] = list, LIMIT.CHANGES_PER_RECORD - remaining, details
    end
    remaining = remaining - 1
    if
      status == run_status
      and attempts == run_attempts
      and worker == run_worker
      and lane == run_lane
      and type == run_type
    then
      run_size = run_size + 1
      run[run_size] = id
      return
    end
    run, run_size, run_status, run_attempts, run_worker = { id }, 1, status, attempts, worker
    run_lane, run_type = lane, type
    local n = #record + 1
    record[n + EVENT_RUN.STATUS], record[n + EVENT_RUN.ATTEMPTS], record[n + EVENT_RUN.WORKER] =
      status, attempts, worker
    record[n + EVENT_RUN.LANE], record[n + EVENT_RUN.TYPE], record[n + EVENT_RUN.IDS] = lane, type, run
  end

  -- A notice is a change without a status whose ID is the text.
  local notice_source = { [STATUS] = 0, [ATTEMPTS] = 0, [WORKER] = "" }
  function record_notice(queue, text, details)
    notice_source[LANE] = "0:" .. queue
    record_change(text, notice_source, details)
  end

  -- Counts a large record, and trims the stream to the newest of them that fit.
  local function limit_large_records(stream, sizes, id, size, max_bytes)
    local total = size + (tonumber(redis.call("ZRANGE", sizes, -1, -1, "WITHSCORES")[2]) or 0)
    redis.call("ZADD", sizes, total, id)
    local excess = total - max_bytes
    if excess <= 0 then return end
    for _, old in ipairs(redis.call("ZRANGEBYSCORE", sizes, "-inf", excess - 1)) do
      redis.call("ZREM", sizes, old)
    end
    -- The first member is now the newest record that does not fit.
    local index, position = string.match(redis.call("ZRANGE", sizes, 0, 0)[1], "(%d+)-(%d+)")
    redis.call("XTRIM", stream, "MINID", index .. "-" .. position + 1)
  end

  -- The newest result is always kept. Like a record, it may already exist.
  local function append_large_results(index, max_bytes)
    for _, large in ipairs(large_results) do
      local id, result = index .. "-" .. large.position, large.text
      if not redis.pcall("XADD", KEY.EVENT_RESULTS, id, "r", result).err then
        limit_large_records(KEY.EVENT_RESULTS, KEY.EVENT_RESULT_SIZES, id, #result, math.max(max_bytes, #result + 1))
      end
    end
    large_results = {}
  end

  -- Appends the entry's changes to the stream. A record may already exist if Redis kept the stream and lost the
  -- rest. It is then identical, so the error is ignored.
  -- Half of the size limit is for large records, which are measured. The others are so small that the limit on
  -- the number of records keeps them within the other half, so ordinary entries need no bookkeeping.
  function append_events(entry, limits)
    local count = #records
    if count == 0 then return end
    local max_records, max_bytes = string.match(limits, "(%d+) (%d+)")
    local half = math.floor(max_bytes / 2)
    for n, event_record in ipairs(records) do
      event_record[EVENT_RECORD.PREVIOUS], event_record[EVENT_RECORD.AT_MS], event_record[EVENT_RECORD.IS_LAST] =
        previous_event_index, entry[ENTRY.AT_MS], n == count
      local id = entry[ENTRY.INDEX] .. "-" .. (n - 1) * LIMIT.CHANGES_PER_RECORD
      local changes = cmsgpack.pack(event_record)
      local attempts = ended_attempts[n] and cmsgpack.pack(ended_attempts[n]) or ""
      local fields = attempts == "" and { "e", changes } or { "e", changes, "a", attempts }
      local details = all_details[n] and cmsgpack.pack(all_details[n]) or ""
      if details ~= "" then
        fields[#fields + 1], fields[#fields + 2] = "d", details
      end
      local reply = redis.pcall("XADD", KEY.EVENTS, "MAXLEN", "~", max_records, id, unpack(fields))
      if reply.err and not string.find(reply.err, "equal or smaller", 1, true) then error(reply.err) end
      local size = #changes + #attempts + #details
      if size > half / max_records and not reply.err then
        limit_large_records(KEY.EVENTS, KEY.LARGE_EVENTS, id, size + RECORD_OVERHEAD_BYTES, half)
      end
    end
    if #large_results > 0 then append_large_results(entry[ENTRY.INDEX], tonumber(max_bytes)) end
    previous_event_index, records, remaining, ended_attempts, all_details = entry[ENTRY.INDEX], {}, 0, {}, {}
  end
end
