-- Looks for lost data in the next page of the tasks, of the kept keys and of the ledger; see ledger.lua. If it finds
-- any, it marks Redis to be rebuilt.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  approximate size of a page   ARGV[2…4] cursors: "0" to start a scan, "" to skip it
-- Returns  {cursors, {key, problem, …}}, with "" for a finished scan; error "REBUILDING …" if a rebuild is due or running
--- @uses applied.lua: PARTIALLY_UPDATED, position
--- @uses backlog-index.lua: varint_at
--- @uses keys.lua: KEY, PREFIX
--- @uses ledger.lua: IS_COMPLETE, ledger
--- @uses state.lua: unpack_state

ledger.guards_reads = false
local rejection = position.open("-")
if rejection then return rejection end
if position.index == PARTIALLY_UPDATED or redis.call("EXISTS", KEY.RESTORING) == 1 then
  return redis.error_reply("REBUILDING its data is being restored from the log")
end
local TASK_SCAN, KEY_SCAN, LEDGER_SCAN = 1, 2, 3
local cursors, findings = { unpack(ARGV, 2, 4) }, {}

local function report(key, problem)
  findings[#findings + 1], findings[#findings + 2] = string.gsub(string.sub(key, #PREFIX + 1), "%c", "/"), problem
end

local function report_unreadable(key)
  report(key, redis.call("EXISTS", key) == 0 and "is missing" or "has the wrong type or an invalid value")
end

local function scan(which, set, visit)
  local cursor, kind = cursors[which], redis.call("TYPE", set).ok
  cursors[which] = ""
  if cursor == "" or kind == "none" then return end
  if kind ~= "zset" then return report_unreadable(set) end
  local next_cursor, page = unpack(redis.call("ZSCAN", set, cursor, "COUNT", ARGV[1]))
  for i = 1, #page, 2 do
    visit(page[i], page[i + 1])
  end
  if next_cursor ~= "0" then cursors[which] = next_cursor end
end

-- A denied command is no damage, so it must fail here, before its errors are caught below.
for _, command in ipairs({ "GET", "STRLEN", "HLEN", "ZCARD" }) do
  redis.call(command, PREFIX)
end
redis.call("ZSCORE", PREFIX, "")

local is_valid = ledger.is_valid()
local completeness = is_valid and tonumber(redis.pcall("ZSCORE", KEY.LEDGER, IS_COMPLETE))
if is_valid and not completeness then report_unreadable(KEY.LEDGER) end

-- The fields of a definition up to its data are all length-delimited.
local INLINE_DATA_TAG = 26
local function has_inline_data(definition)
  local at = 1
  while (string.byte(definition, at) or math.huge) < INLINE_DATA_TAG do
    local length, start = varint_at(definition, at + 1)
    at = start + length
  end
  return string.byte(definition, at) == INLINE_DATA_TAG
end

local function require_string(key)
  if (tonumber(redis.pcall("STRLEN", key)) or 0) == 0 then report_unreadable(key) end
end

scan(TASK_SCAN, KEY.ALL, function(id)
  local is_state, state = pcall(unpack_state, redis.pcall("GET", KEY.STATE .. id))
  if not is_state then return report_unreadable(KEY.STATE .. id) end
  -- A rebuild completes the ledger. What the snapshot itself lacks must not cause another one.
  if completeness == 1 then return end
  if not has_inline_data(state[DEFINITION]) then require_string(KEY.DATA .. id) end
  if state[RESULT] == STORED_SEPARATELY then require_string(KEY.RESULT_OF .. id) end
end)

scan(KEY_SCAN, KEY.IDEMPOTENT_UNTIL, function(key)
  require_string(KEY.IDEMPOTENT .. key)
end)

if not completeness then cursors[LEDGER_SCAN] = "" end
scan(LEDGER_SCAN, KEY.LEDGER, function(key, expected)
  local size = key ~= IS_COMPLETE and ledger.size_of(key)
  if not size or size == tonumber(expected) then return end
  if size <= 0 then
    report_unreadable(key)
  else
    report(key, "has size " .. size .. " instead of " .. expected)
  end
end)

if #findings > 0 then ledger.mark_damaged() end
return { cursors, findings }
