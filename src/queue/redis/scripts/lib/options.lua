-- Optional task attributes, such as a deadline, a unique key and dependencies. The state stores them as one
-- packed OPTION record, "" for none. Their indexes are derived from that record and the status.
--- @uses keys.lua: KEY
--- @uses state.lua: FINISHED_INDEX, queue_of
--- @defines ON_FAILURE, add_to_wait_indexes, awaits_children, awaits_descendants, family_of, has_due_time
--- @defines has_open_children, has_open_descendants, has_own_indexes, holds_children, index_options
--- @defines index_stale_branch, index_waits
--- @defines is_awaited, is_dead_head, is_finished, is_held, is_needed, is_open_sum, is_waiting, keyed_index, options_of
--- @defines remove_from_wait_indexes, retention_of, rollback_phase, set_family, set_option, set_options, shared_options

local ON_FAILURE = ":failure"

local function options_of(state)
  if state[OPTIONS] == "" then
    return OPTION { DEADLINE = 0, UNIQUE_KEY = "", CANCEL_ON_FAILURE = 0, AWAITED = 0, WAITS = {} }
  end
  return cmsgpack.unpack(state[OPTIONS])
end

-- Options by their packed form, for code that does not change them. Most tasks of a batch have the same.
local shared_options = setmetatable(
  { [""] = OPTION { DEADLINE = 0, UNIQUE_KEY = "", CANCEL_ON_FAILURE = 0, AWAITED = 0, WAITS = {} } },
  {
    __index = function(known, packed)
      known[packed] = cmsgpack.unpack(packed)
      return known[packed]
    end,
  }
)

local function set_options(state, options)
  local is_plain = options[OPTION.DEADLINE] == 0
    and options[OPTION.UNIQUE_KEY] == ""
    and options[OPTION.AWAITED] == 0
    and (options[OPTION.FAMILY] or 0) == 0
    and #options <= OPTION.FAMILY
  state[OPTIONS] = is_plain and #options[OPTION.WAITS] == 0 and "" or cmsgpack.pack(options)
end

-- Sets one of the options after FAMILY, which may be absent.
local function set_option(state, slot, value)
  local options = options_of(state)
  options[OPTION.FAMILY] = options[OPTION.FAMILY] or 0
  for earlier = #options + 1, slot - 1 do
    options[earlier] = false
  end
  options[slot] = value
  set_options(state, options)
end

-- Returns nil if the task has no relations, unless `create` is set.
local function family_of(state, create)
  local has_family = (shared_options[state[OPTIONS]][OPTION.FAMILY] or 0) ~= 0
  if not has_family and not create then return nil end
  local family = has_family and options_of(state)[OPTION.FAMILY]
    or FAMILY { UNFINISHED_DEPENDENTS = 0, IS_HOLDING = 0, PARENT = "", PARENT_SEQUENCE = "" }
  for slot = #family + 1, FAMILY.INHERITS_POSITION do
    family[slot] = 0
  end
  return family
end

local function set_family(state, family)
  local options = options_of(state)
  local is_empty = family[FAMILY.PARENT] == ""
    and family[FAMILY.UNFINISHED_DEPENDENTS] + family[FAMILY.IS_HOLDING] + family[FAMILY.CHILD_TOTAL] == 0
    and family[FAMILY.UNCOMPLETED_DEPENDENTS] + family[FAMILY.IS_KEEPING] == 0
    and family[FAMILY.CANCELLED_BY] == 0
    and family[FAMILY.HAS_LINKS] ~= 1
  options[OPTION.FAMILY] = is_empty and 0 or family
  set_options(state, options)
end

local function has_open_children(family)
  return family[FAMILY.CHILD_TOTAL]
    > family[FAMILY.CHILD_COMPLETED] + family[FAMILY.CHILD_DEAD] + family[FAMILY.CHILD_CANCELLED]
end

local function is_open_sum(sum)
  return sum ~= 0 and sum[SUM.TOTAL] > sum[SUM.COMPLETED] + sum[SUM.DEAD] + sum[SUM.CANCELLED]
end

local function has_open_descendants(family)
  local tree = family[FAMILY.TREE]
  return has_open_children(family)
    or (tree ~= nil and (is_open_sum(tree[TREE.OWNED]) or is_open_sum(tree[TREE.SHARED])))
end

-- Whether a task holds its children: it can run again, or its branch is counted by an ancestor or adopter
-- that can run again.
local function holds_children(state)
  if state[STATUS] ~= COMPLETED then return true end
  local family = family_of(state)
  local tree = family and family[FAMILY.TREE]
  return tree ~= nil
    and ((tree[TREE.IS_BRANCH] == 1 and family[FAMILY.HELD_BY_PARENT] == 1) or #tree[TREE.SHARED_WITH] > 0)
end

local function index_stale_branch(id, tree)
  redis.call("ZADD", KEY.STALE_BRANCHES, tree[TREE.REPORTED_COUNTS] == 0 and 1 or 0, id)
end

-- Whether a relative needs the task, so that it cannot be removed.
local function is_needed(state)
  local family = family_of(state)
  if not family then return false end
  local tree = family[FAMILY.TREE]
  return family[FAMILY.UNFINISHED_DEPENDENTS] > 0
    or family[FAMILY.HELD_BY_PARENT] == 1
    or has_open_children(family)
    or (family[FAMILY.UNCOMPLETED_DEPENDENTS] > 0 and state[STATUS] == COMPLETED)
    or (tree ~= nil and (tree[TREE.IS_STALE] == 1 or #tree[TREE.SHARED_WITH] > 0))
end

-- A held task is in every snapshot, and in no retention index.
local function is_held(state)
  return is_needed(state) or shared_options[state[OPTIONS]][OPTION.DEAD_HEAD] == DEAD_HEAD.PINNED
end

-- Whether the task is dead, and still blocks its ordered key. See deaths.lua.
local function is_dead_head(state)
  return (shared_options[state[OPTIONS]][OPTION.DEAD_HEAD] or DEAD_HEAD.RELEASED) ~= DEAD_HEAD.RELEASED
end

local function awaits_children(state)
  return state.suspension ~= nil and state.suspension[SUSPENSION.FOR_CHILDREN] ~= 0
end

local function awaits_descendants(state)
  return state.suspension ~= nil and state.suspension[SUSPENSION.FOR_CHILDREN] == RELATIVES.ALL_DESCENDANTS
end

local function is_finished(state)
  return FINISHED_INDEX[state[STATUS]] ~= nil
end

local function is_waiting(state)
  return state[OPTIONS] ~= "" and #shared_options[state[OPTIONS]][OPTION.WAITS] > 0
end

-- A ROLLBACK_PHASE, or a false value if no step of the task has an undo.
local function rollback_phase(state)
  local rollback = shared_options[state[OPTIONS]][OPTION.ROLLBACK]
  return rollback and rollback[ROLLBACK.PHASE]
end

-- Whether a scheduled task becomes pending at RUN_AT.
local function has_due_time(state)
  if state.suspension then return state.suspension[SUSPENSION.IS_TIMED] == 1 end
  return not is_waiting(state)
end

-- Whether other tasks wait for this one. If it has finished, they have not been settled yet.
local function is_awaited(state)
  return state[OPTIONS] ~= "" and shared_options[state[OPTIONS]][OPTION.AWAITED] == 1
end

-- The set by which clients find a task by its key. A scope precedes the key, and ends with a control character.
local function keyed_index(options)
  local debounce, key = options[OPTION.DEBOUNCE], options[OPTION.UNIQUE_KEY]
  if debounce then
    key = debounce[DEBOUNCE.KEY]
  elseif key == "" then
    return nil
  end
  return KEY.KEYED .. (debounce and "debounce:" or "unique:") .. (string.match(key, "^.*[\1-\31](.*)$") or key)
end

-- The retention sets of a task that has finished with `status`. Returns the set that expires it by age, its
-- score there, and the set in which its queue counts it, if any. Their names are those of keys.ts.
local function retention_of(state, status)
  local key = FINISHED_INDEX[status]
  local retention = state[OPTIONS] ~= "" and shared_options[state[OPTIONS]][OPTION.RETENTION]
  if not retention then return key, state[FINISHED_AT] end
  local age_ms = retention[status == COMPLETED and RETENTION.COMPLETED_MS or RETENTION.FAILED_MS]
  local queue_set = retention[RETENTION.IS_COUNTED_BY_QUEUE] == 1 and key .. ":queue:" .. queue_of(state[LANE]) or nil
  if age_ms < 0 then return key, state[FINISHED_AT], queue_set end
  return key .. ":own", state[FINISHED_AT] + age_ms, queue_set
end

-- Calls `action(key)` for each set that lists a waiting task. A task with more than LIMIT.EXACT_WAITS dependencies
-- is "wide", and its WAITS may include finished tasks. Rewriting it for every dependency would
-- take quadratic time. It therefore watches one pseudo-random dependency, and the others only for failure. On
-- average, half of the rest have finished by the time that one does.
local function index_waits(options, action)
  local waits = options[OPTION.WAITS]
  local watched = #waits > LIMIT.EXACT_WAITS
    and tonumber(string.sub(redis.sha1hex(waits[1] .. #waits), 1, 7), 16) % #waits + 1
  for i, awaited in ipairs(waits) do
    if not watched or i == watched then
      action(KEY.DEPENDENTS .. awaited)
    elseif options[OPTION.CANCEL_ON_FAILURE] == 1 then
      action(KEY.DEPENDENTS .. awaited .. ON_FAILURE)
    end
  end
end

local function add_to_wait_indexes(id, state, options)
  if options[OPTION.DEADLINE] > 0 then redis.call("ZADD", KEY.DEADLINES, options[OPTION.DEADLINE], id) end
  index_waits(options, function(key)
    redis.call("ZADD", key, state[SEQUENCE], id)
  end)
end

-- Removes a task from the deadline and dependency indexes.
local function remove_from_wait_indexes(id, options)
  if options[OPTION.DEADLINE] > 0 then redis.call("ZREM", KEY.DEADLINES, id) end
  index_waits(options, function(key)
    redis.call("ZREM", key, id)
  end)
end

-- A task may have options only for its retention or its family.
local function has_own_indexes(options)
  return options[OPTION.UNIQUE_KEY] ~= ""
    or options[OPTION.DEBOUNCE]
    or options[OPTION.DEADLINE] + options[OPTION.AWAITED] + #options[OPTION.WAITS] > 0
end

-- Called for each changed task that has options. `before` is the status stored in Redis, or nil.
local function index_options(id, state, before)
  local options = shared_options[state[OPTIONS]]
  if not before and (options[OPTION.SWEEP] or 0) > 0 then redis.call("ZADD", KEY.UNSWEPT, options[OPTION.SWEEP], id) end
  if options[OPTION.DEAD_HEAD] == DEAD_HEAD.RELEASED then
    redis.call("ZREM", KEY.DEAD_HEADS, id)
  elseif options[OPTION.DEAD_HEAD] then
    redis.call("ZADD", KEY.DEAD_HEADS, state[SEQUENCE], id)
  end
  if not has_own_indexes(options) then return end
  local key, was_unfinished = options[OPTION.UNIQUE_KEY], before and not FINISHED_INDEX[before]
  local debouncing, keyed =
    options[OPTION.DEBOUNCE] and KEY.DEBOUNCING .. options[OPTION.DEBOUNCE][DEBOUNCE.KEY], keyed_index(options)
  -- A task may be missing from this index until it finishes; see old-redis.ts.
  if keyed and (not before or is_finished(state)) then redis.call("ZADD", keyed, state[SEQUENCE], id) end
  if is_finished(state) then
    if debouncing and state[STATUS] ~= COMPLETED and options[OPTION.DEBOUNCE][DEBOUNCE.DATA_AGE] == DATA_AGE.NEWEST then
      redis.call("ZADD", debouncing, state[SEQUENCE], id) -- the key's next task must find it
    elseif debouncing then
      redis.call("ZREM", debouncing, id)
    end
    -- A task restored from a snapshot may have dependents that are not settled yet.
    if not before and options[OPTION.AWAITED] == 1 then
      redis.call("ZADD", KEY.SETTLING, state[STATUS] == COMPLETED and 1 or 0, id)
    end
    remove_from_wait_indexes(id, options)
    if key ~= "" and redis.call("GET", KEY.UNIQUE .. key) == id then redis.call("DEL", KEY.UNIQUE .. key) end
  elseif not was_unfinished then
    if key ~= "" then redis.call("SET", KEY.UNIQUE .. key, id) end
    if debouncing then redis.call("ZADD", debouncing, state[SEQUENCE], id) end
    add_to_wait_indexes(id, state, options)
  end
end
