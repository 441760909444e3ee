-- Checks that task states agree with the sets that list them. Read-only.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  "" to check that each task is in the right sets, or the name of a set to check its members
-- ARGV[2…] ids
-- Returns  {applied entry as stored, mismatches, running}: mismatches as {id, text, id, text, …},
--          running tasks as {id, worker, fence, changed, …}, the last two in decimal
--- @uses backlog-index.lua: backlog_member, blocks_key, order_members, order_prefix
--- @uses keys.lua: KEY, PREFIX
--- @uses ledger.lua: ledger
--- @uses listed-keys.lua: listed_keys
--- @uses listing.lua: listings
--- @uses options.lua: family_of, has_due_time, index_waits, is_awaited, is_finished, is_held, options_of, retention_of
--- @uses options.lua: is_dead_head
--- @uses state.lua: FINISHED_INDEX, STATUS_INDEX, queue_of, read_state
--- @uses steps.lua: steps

ledger.guards_reads = false
local applied_index = 0
local mismatches, running = {}, {}

local function report_mismatch(id, text)
  mismatches[#mismatches + 1], mismatches[#mismatches + 2] = id, text
end

local function expect_in(id, key, score)
  local actual = redis.call("ZSCORE", key, id)
  local name = string.sub(key, #PREFIX + 1)
  if not actual then
    report_mismatch(id, "is missing in the set " .. name)
  elseif tonumber(actual) ~= tonumber(score) then
    report_mismatch(id, "stands at " .. actual .. " in the set " .. name .. ", not at " .. score)
  end
end

-- Checks the indexes that are derived from the options.
local function check_options(id, state, options)
  if (options[OPTION.SWEEP] or 0) > 0 then expect_in(id, KEY.UNSWEPT, options[OPTION.SWEEP]) end
  if is_dead_head(state) then expect_in(id, KEY.DEAD_HEADS, state[SEQUENCE]) end
  if is_finished(state) then
    if options[OPTION.AWAITED] == 1 then expect_in(id, KEY.SETTLING, state[STATUS] == COMPLETED and 1 or 0) end
    return
  end
  if options[OPTION.DEADLINE] > 0 then expect_in(id, KEY.DEADLINES, options[OPTION.DEADLINE]) end
  index_waits(options, function(key)
    expect_in(id, key, state[SEQUENCE])
  end)
  if options[OPTION.DEBOUNCE] then
    expect_in(id, KEY.DEBOUNCING .. options[OPTION.DEBOUNCE][DEBOUNCE.KEY], state[SEQUENCE])
  end
  local key = options[OPTION.UNIQUE_KEY]
  if key ~= "" and redis.call("GET", KEY.UNIQUE .. key) ~= id then
    report_mismatch(id, "does not hold its unique key " .. key)
  end
end

local STATUS_NAME = { "scheduled", "pending", "running", "completed", "failed", "dead", "cancelled" }

local function status_set_of(state)
  return STATUS_INDEX[state[STATUS]] or (KEY.PENDING_IN .. state[LANE])
end

-- Checks that the sets agree with a task's state.
local function check_task(id, state)
  expect_in(id, KEY.ALL, state[SEQUENCE])
  expect_in(id, status_set_of(state), state[SEQUENCE])
  local queue = queue_of(state[LANE])
  if not redis.call("ZSCORE", KEY.QUEUES, queue) then
    report_mismatch(id, "is of the queue " .. queue .. ", which is not listed")
  end
  local status = state[STATUS]
  local family, held = family_of(state), is_held(state)
  if family and family[FAMILY.PARENT] ~= "" then
    expect_in(id, KEY.CHILDREN_OF .. family[FAMILY.PARENT], state[SEQUENCE])
  end
  local tree = family and family[FAMILY.TREE]
  if tree and tree[TREE.IS_STALE] == 1 then
    expect_in(id, KEY.STALE_BRANCHES, tree[TREE.REPORTED_COUNTS] == 0 and 1 or 0)
  end
  if held and status == COMPLETED and not is_awaited(state) then expect_in(id, KEY.HELD, state[SEQUENCE]) end
  if FINISHED_INDEX[status] and not held then
    local key, score, queue_set = retention_of(state, status)
    expect_in(id, key, score)
    if queue_set then expect_in(id, queue_set, state[FINISHED_AT]) end
  end
  if status == SCHEDULED and has_due_time(state) then expect_in(id, KEY.DUE, state[RUN_AT]) end
  if state[OPTIONS] ~= "" then check_options(id, state, options_of(state)) end
  if status == PENDING and not redis.call("ZSCORE", KEY.LANES, state[LANE]) then
    report_mismatch(id, "is pending in the lane " .. state[LANE] .. ", which is not listed")
  end
  if status == PENDING and not redis.call("ZSCORE", KEY.BACKLOG, backlog_member(id, state)) then
    report_mismatch(id, "is missing in the set backlog")
  end
  for _, member in ipairs(state.listing and { listings.members(id, state, state.listing) } or {}) do
    if member and not redis.call("ZSCORE", KEY.LISTED, member) then
      report_mismatch(id, "is missing in the set listed")
    end
  end
  local listed_key = listed_keys.key_of(state)
  if listed_key and redis.call("HGET", KEY.LISTED_KEYS, listed_key) ~= id then
    report_mismatch(id, "is missing in the hash listed-keys")
  end
  local prefix = order_prefix(state)
  for _, member in ipairs(prefix and { order_members(id, state, prefix) } or {}) do
    local is_listed = redis.call("ZSCORE", KEY.KEY_ORDER, member) ~= false
    if is_listed ~= blocks_key(state) then
      report_mismatch(
        id,
        is_listed and "still blocks its key in the set key-order" or "is missing in the set key-order"
      )
    end
  end
  if state[RESULT] == STORED_SEPARATELY and redis.call("EXISTS", KEY.RESULT_OF .. id) == 0 then
    report_mismatch(id, "has lost its result")
  end
  local step_fields = redis.call("HLEN", KEY.STEPS .. id)
  local is_sleeping = state.suspension and #state.suspension[SUSPENSION.FOR_SLEEPS] > 0
  local lookups = redis.call("HGET", KEY.STEPS .. id, "lookups") or 0
  if (step_fields > 0 or is_sleeping) and step_fields ~= 2 * steps.count(id) + 1 + lookups then
    report_mismatch(id, "has lost steps")
  end
  if state[CHANGED] > applied_index then
    report_mismatch(id, "was changed by entry " .. state[CHANGED] .. ", past the last one applied")
  end
  if status == RUNNING then
    for _, value in ipairs({ id, state[WORKER], tostring(state[FENCE]), tostring(state[CHANGED]) }) do
      running[#running + 1] = value
    end
  end
end

-- Whether a task in this state belongs in the named set.
local function belongs_in(name, state)
  local key = PREFIX .. name
  if key == KEY.ALL then return true end
  if key == KEY.DUE then return state[STATUS] == SCHEDULED and has_due_time(state) end
  if key == KEY.DEADLINES then return not is_finished(state) and options_of(state)[OPTION.DEADLINE] > 0 end
  if key == KEY.UNSWEPT then return (options_of(state)[OPTION.SWEEP] or 0) > 0 end
  if key == KEY.DEAD_HEADS then return state[STATUS] == DEAD and is_dead_head(state) end
  if key == KEY.HELD then return state[STATUS] == COMPLETED and is_held(state) end
  return key == status_set_of(state)
    or (is_finished(state) and key == retention_of(state, state[STATUS]) and not is_held(state))
end

local applied = redis.call("GET", KEY.APPLIED) or "0"
applied_index = tonumber(string.match(applied, "^%-?%d+"))

local set = ARGV[1]
for i = 2, #ARGV do
  local id = ARGV[i]
  local state = read_state(id)
  if set == "" then
    if state then check_task(id, state) end
  elseif not state then
    -- The member may have been removed since its name was read.
    if redis.call("ZSCORE", PREFIX .. set, id) then
      report_mismatch(id, "is listed in " .. set .. ", and is no task")
    end
  elseif not belongs_in(set, state) and redis.call("ZSCORE", PREFIX .. set, id) then
    report_mismatch(id, "is " .. STATUS_NAME[state[STATUS]] .. ", and listed in " .. set)
  end
end
return { applied, mismatches, running }
