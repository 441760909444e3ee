-- What follows from a task's death: it submits its alert, and keeps its ordered key.
--- @uses backlog-index.lua: order_prefix, place_of
--- @uses backlog-seek.lua: seek, task_id_of
--- @uses commands.lua: transitions
--- @uses edits.lua: edits
--- @uses family.lua: deaths, owners
--- @uses holders.lua: retaining_parent
--- @uses keys.lua: KEY
--- @uses options.lua: family_of, is_finished, options_of, set_option, set_options, shared_options
--- @uses outcome.lua: report
--- @uses state.lua: queue_of
--- @uses working-set.lua: load_task, tasks, touch

-- Protobuf tags of TaskDefinition and TaskError.
local TAG = { ID = 10, TYPE = 18, DATA = 26, CREATED_AT = 88, RUN_AT = 96, ALERT_FOR = 426, MESSAGE = 10, NAME = 18 }
local ULID_DIGITS = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"

-- A ULID that is the same in every replay. Hexadecimal digits are valid in its random part.
local function alert_id(entry, dead_id)
  local time, at_ms = "", entry[ENTRY.AT_MS]
  for _ = 1, 10 do
    local digit = at_ms % 32 + 1
    time, at_ms = string.sub(ULID_DIGITS, digit, digit) .. time, math.floor(at_ms / 32)
  end
  return time .. string.upper(string.sub(redis.sha1hex(string.format("%s %.0f", dead_id, entry[ENTRY.INDEX])), 1, 16))
end

-- A DeadTask as JSON. security/encryption/alert-data.ts decrypts its message.
local function alert_data(id, state)
  return string.format(
    '{"id":"%s","type":%s,"queue":%s,"concurrencyKey":%s,"error":{"name":%s,"message":%s}}',
    id,
    cjson.encode(edits.text_field(state[DEFINITION], TAG.TYPE)),
    cjson.encode(queue_of(state[LANE])),
    cjson.encode(owners.concurrency_key_of(state) or cjson.null),
    cjson.encode(edits.text_field(state[ERROR], TAG.NAME)),
    cjson.encode(edits.text_field(state[ERROR], TAG.MESSAGE))
  )
end

local function submit_alert(entry, dead_id, alert)
  local id, at_ms = alert_id(entry, dead_id), entry[ENTRY.AT_MS]
  local draft = { [LANE] = alert[ALERT.LANE], [DEFINITION] = alert[ALERT.DEFINITION], [OPTIONS] = alert[ALERT.OPTIONS] }
  edits.set_value(draft, TAG.ID, id)
  edits.set_value(draft, TAG.DATA, alert_data(dead_id, tasks[dead_id]))
  edits.set_value(draft, TAG.CREATED_AT, at_ms)
  edits.set_value(draft, TAG.RUN_AT, at_ms)
  edits.set_value(draft, TAG.ALERT_FOR, dead_id)
  owners.inherit_sources(entry, draft, tasks[dead_id])
  local options = options_of(draft)
  if options[OPTION.DEADLINE] > 0 then options[OPTION.DEADLINE] = at_ms + options[OPTION.DEADLINE] end
  set_options(draft, options)
  local position = math.min(entry[ENTRY.SUBMISSIONS], LIMIT.TASKS_PER_ENTRY - 1)
  entry[ENTRY.SUBMISSIONS] = position + 1
  local item = {
    [1 + SUBMIT_ITEM.ID] = id,
    [1 + SUBMIT_ITEM.LANE] = alert[ALERT.LANE],
    [1 + SUBMIT_ITEM.SEQUENCE] = string.format("%.0f", entry[ENTRY.INDEX] * LIMIT.TASKS_PER_ENTRY + position),
    [1 + SUBMIT_ITEM.RUN_AT] = at_ms,
    [1 + SUBMIT_ITEM.IDEMPOTENCY_KEY] = "",
    [1 + SUBMIT_ITEM.DEFINITION] = draft[DEFINITION],
    [1 + SUBMIT_ITEM.DATA_POSITION] = 0,
    [1 + SUBMIT_ITEM.OPTIONS] = draft[OPTIONS],
  }
  load_task(id)
  transitions[COMMAND_KIND.SUBMIT](entry, SUBMIT { KIND = COMMAND_KIND.SUBMIT, ITEMS = item })
  report(entry, OUTCOME.PROMOTED, id)
end

local function is_ordered(entry, state)
  for _, queue in ipairs(entry[ENTRY.ORDERED_QUEUES]) do
    if queue == queue_of(state[LANE]) then return true end
  end
  return false
end

-- A parent that has lent its turn gets the failure, and keeps the key itself if it dies of it.
local function has_borrowed_turn(state)
  local family = family_of(state)
  local parent = family and family[FAMILY.INHERITS_POSITION] == 1 and retaining_parent(family)
  return parent and not is_finished(parent)
end

-- Call it for each task that has died.
function deaths.record(entry, id)
  local state = tasks[id]
  if order_prefix(state) and is_ordered(entry, state) and not has_borrowed_turn(state) then
    set_option(state, OPTION.DEAD_HEAD, DEAD_HEAD.HOLDS)
    touch(entry, id)
  end
  local alert = shared_options[state[OPTIONS]][OPTION.ALERT]
  if alert then submit_alert(entry, id, alert) end
end

-- Behind this many dead tasks, one is assumed to wait.
local MAX_FOLLOWERS = 20

-- Exempts a task that holds its key from retention, if another waits behind it. Returns whether it has.
function deaths.pin_if_awaited(entry, id)
  local state = tasks[id]
  local name = string.sub(order_prefix(state), 1, -2)
  local followers = seek(KEY.KEY_ORDER, name, place_of(state[SEQUENCE]), MAX_FOLLOWERS)
  local is_awaited = #followers == MAX_FOLLOWERS
  for _, member in ipairs(followers) do
    if is_awaited then break end
    local follower = load_task(task_id_of(member, #name))
    is_awaited = follower and not is_finished(follower)
  end
  if not is_awaited then return false end
  set_option(state, OPTION.DEAD_HEAD, DEAD_HEAD.PINNED)
  touch(entry, id)
  return true
end
