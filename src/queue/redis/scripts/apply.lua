-- Applies committed entries in log order, atomically with the applied index. It rejects gaps and repeats, so
-- Redis applies each entry exactly once. The result does not depend on clocks, randomness or how entries are
-- split into calls.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  index before the first entry   ARGV[2] index of the last entry   ARGV[3] its term
-- ARGV[4]  ENTRY records in MessagePack; see records/layouts.ts
-- ARGV[5]  limits of the event stream: "<records> <bytes>"   ARGV[6] identity of the mesh, "-" for none
-- ARGV[7…] large payloads, which submit commands refer to by position
-- Returns  outcomes in MessagePack, or "" if there are none;
--          error "APPLIEDMISMATCH <applied index>" when ARGV[1] is not the applied index, or
--          "APPLIEDMISMATCH -1" until a restore or old-redis.lua has finished, or after a script failed midway;
--          error "FOREIGNMESH <identity>" if the queue belongs to another mesh;
--          error "LATERLAYOUT <layout>" if a later release has written it
--- @uses dump-record.lua: close_dump, open_dump
open_dump() -- before-images.lua defines its functions only during a dump
--- @uses applied.lua: PARTIALLY_UPDATED, position
--- @uses commands.lua: strides, transitions
--- @uses events.lua: append_events, previous_event_index
--- @uses flush.lua: flush
--- @uses keys.lua: KEY
--- @uses ledger.lua: ledger
--- @uses outcome.lua: close_outcome, on_status, outcomes
--- @uses task-refs.lua: refs
--- @uses working-set.lua: load, load_task
--- @uses streams.lua: streams
--- @include "dependencies.lua"
--- @include "stored-progress.lua"

local entries = ARGV[4] ~= "" and cmsgpack.unpack(ARGV[4]) or {}

--- @enclose "run-commands.lua"
-- Redis recreates every function on each call, so the less common commands are defined only if needed.
local has_other_commands, has_transactions = false, false
do
  local has_steps, has_variables, has_chunk_counts = false, false, false
  for _, entry in ipairs(entries) do
    for _, command in ipairs(entry[ENTRY.COMMANDS]) do
      local kind = command[COMMAND.KIND]
      if kind >= COMMAND_KIND.RECORD_STEPS and kind <= COMMAND_KIND.SUSPEND then
        has_steps = true
      elseif kind == COMMAND_KIND.WRITE_VARIABLES then
        has_variables = true
      elseif kind == COMMAND_KIND.CHECK_CHUNKS then
        has_chunk_counts = true
      elseif kind == COMMAND_KIND.TRANSACT then
        has_transactions = true
      elseif not transitions[kind] then
        has_other_commands = true
      end
    end
  end
  if has_steps then
    --- @enclose "step-commands.lua"
  end
  if has_variables then
    --- @enclose "variable-commands.lua"
  end
  if has_chunk_counts or ledger.unchecked("EXISTS", KEY.STREAMING) == 1 then
    --- @include "streams.lua"
    streams.read_state, on_status = load_task, streams.on_status
    transitions[COMMAND_KIND.CHECK_CHUNKS] = streams.check_chunks
  end
end
if has_other_commands or has_transactions then
  --- @include "removal.lua"
  --- @include "relatives.lua"
  --- @include "revival.lua"
  if has_other_commands then
    --- @enclose "client-commands.lua"
    --- @enclose "upkeep-commands.lua"
    --- @enclose "old-commands.lua"
  end
  -- A function has its own limit of 200 local variables.
  local function define_transactions()
    --- @include "task-refs.lua"
    refs.flush = flush
    --- @enclose "transaction-commands.lua"
  end
  if has_transactions then define_transactions() end
end

local rejection = position.open(ARGV[6])
if rejection then return rejection end
local needs_conversion = not position.has_ledger and position.index ~= "0"
if needs_conversion or ledger.unchecked("EXISTS", KEY.RESTORING, KEY.CONVERSION) > 0 then
  position.index = PARTIALLY_UPDATED
end
-- If only the position was lost, the log must not be replayed on top of the remaining data.
if
  position.index == "0"
  and ledger.unchecked("EXISTS", KEY.APPLIED) == 0
  and ledger.unchecked("EXISTS", KEY.ALL, KEY.QUEUES, KEY.LEDGER) > 0
then
  redis.call("UNLINK", KEY.DUMP) -- as the first write, it also lifts the memory limit
  position.index = PARTIALLY_UPDATED
  position.write(PARTIALLY_UPDATED, 0, 0)
end
if position.index ~= ARGV[1] then return redis.error_reply("APPLIEDMISMATCH " .. position.index) end
previous_event_index = tonumber(position.last) or tonumber(position.index)

local ids, count = {}, 0
for _, entry in ipairs(entries) do
  for _, command in ipairs(entry[ENTRY.COMMANDS]) do
    local stride = strides[command[COMMAND.KIND]]
    if stride then
      local items = command[COMMAND.ITEMS]
      for i = 1, #items, stride do
        count = count + 1
        ids[count] = items[i + ITEM.ID]
      end
    end
  end
end
--- @include "allow-oom.lua"
if #entries > 0 then position.write(PARTIALLY_UPDATED, 0, position.index) end
ledger.open(not position.has_ledger)
load(ids)
if (ledger.unchecked("SET", KEY.BACKLOG_APPLIED, ARGV[2], "GET") or "0") ~= ARGV[1] then
  ledger.fail(KEY.BACKLOG_APPLIED)
end
for _, entry in ipairs(entries) do
  for _, command in ipairs(entry[ENTRY.COMMANDS]) do
    transitions[command[COMMAND.KIND]](entry, command)
  end
  close_outcome(entry)
  append_events(entry, ARGV[5])
  entry[ENTRY.COMMANDS] = nil -- or every cycle of the garbage collector would traverse them
end
flush()
close_dump()
ledger.write()
position.write(ARGV[2], ARGV[3], previous_event_index)
ledger.unchecked("PUBLISH", KEY.APPLIED, ARGV[2])
return #outcomes > 0 and cmsgpack.pack(outcomes) or ""
