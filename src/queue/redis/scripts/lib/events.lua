-- Records every task change in batch order, and appends the changes of each log entry to the event stream in
-- the same atomic step. event-record.ts reads the same layout.
--
-- Field "e" of a record is MessagePack {previous, at_ms, last, status, attempts, worker, lane, type, {id, …},
-- status, …}: runs of changes that differ only in the task.
--   previous  index of the previous entry that changed a task, so that a reader can detect a gap
--   last      whether these are the last changes of the entry
-- Field "a" is present if the changes ended attempts (see with_end). The record's ID is <log index>-<position
-- of its first change in the entry>. The same log produces the same records.
--- @include "attempt-history.lua"

-- Attempts that ended without completing their task are listed as {outcome, error, {change, attempt, …},
-- outcome, …}, where change is a position in the record. They are grouped because many are often lost for the
-- same reason.

-- Adds an ended attempt to the list.
local function with_end(list, change, attempt, outcome, message)
  local MAX_ERROR_BYTES = 200
  local n, text = #list, cut(message, MAX_ERROR_BYTES)
  if list[n - 2] ~= outcome or list[n - 1] ~= text then
    list[n + 1], list[n + 2], list[n + 3], n = outcome, text, {}, n + 3
  end
  local same = list[n]
  same[#same + 1] = change
  same[#same + 1] = attempt
  return list
end

local previous_event -- set by apply.lua
local note, append_events
do
  local MAX_CHANGES = 128 -- per record
  local records, record, room = {}, nil, 0
  local ends = {} -- record number -> attempts that ended in it
  local byte, sub = string.byte, string.sub
  local run, run_size, run_status, run_attempts, run_worker, run_lane, run_type

  -- Reads the type, field 2 of the definition. It follows the ID (field 1), whose tag and length take 1 byte
  -- each.
  local function type_of(id, definition)
    local at = #id + 3
    local tag, length, more = byte(definition, at, at + 2)
    if tag ~= 18 then return "" end
    if length < 128 then return sub(definition, at + 2, at + 1 + length) end
    return sub(definition, at + 3, at + 2 + length - 128 + 128 * more)
  end

  -- Records a task's current state as a change.
  function note(id, s)
    local status, attempts, worker, lane = s[STATUS], s[ATTEMPTS], s[WORKER], s[LANE]
    local type = type_of(id, s[DEFINITION])
    if room == 0 then
      record, room, run_status = { 0, 0, false }, MAX_CHANGES, nil
      records[#records + 1] = record
    end
    if s.ended then
      ends[#records] = with_end(ends[#records] or {}, MAX_CHANGES - room, unpack(s.ended))
      s.ended = nil
    end
    room = room - 1
    if status == run_status and attempts == run_attempts and worker == run_worker
      and lane == run_lane and type == run_type then
      run_size = run_size + 1
      run[run_size] = id
      return
    end
    run, run_size, run_status, run_attempts, run_worker = { id }, 1, status, attempts, worker
    run_lane, run_type = lane, type
    local n = #record
    record[n + 1], record[n + 2], record[n + 3] = status, attempts, worker
    record[n + 4], record[n + 5], record[n + 6] = lane, type, run
  end

  -- Appends the entry's changes to the stream. A record may already exist if Redis kept the stream and lost the
  -- rest. It is then identical, so the error is ignored.
  function append_events(entry, max_records)
    local count = #records
    if count == 0 then return end
    for n, made in ipairs(records) do
      made[1], made[2], made[3] = previous_event, entry[2], n == count
      local id = entry[1] .. "-" .. (n - 1) * MAX_CHANGES
      local fields = { "e", cmsgpack.pack(made) }
      if ends[n] then fields[3], fields[4] = "a", cmsgpack.pack(ends[n]) end
      local reply = redis.pcall("XADD", EVENTS, "MAXLEN", "~", max_records, id, unpack(fields))
      if reply.err and not string.find(reply.err, "equal or smaller", 1, true) then
        error(reply.err)
      end
    end
    previous_event, records, room, ends = entry[1], {}, 0, {}
  end
end
