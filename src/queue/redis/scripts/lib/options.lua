-- Optional task attributes, such as a deadline, a unique key and dependencies. The state stores them as one
-- string, "" for none. Their indexes are derived from that string and the status.
--- @include "state.lua"
-- state[OPTIONS] is MessagePack: {deadline, unique key, cancel on failure, awaited, {id, …}, …}
local DEADLINE, UNIQUE_KEY = 1, 2 -- 0 and "" for none
local CANCEL_ON_FAILURE = 3 -- 1: it is cancelled if a dependency does not complete
local AWAITED = 4 -- 1: other tasks wait for it, so it must be settled once it finishes
local WAITS = 5 -- IDs of the dependencies that have not completed yet
local FAMILY = 6 -- 0 or absent, or since mesh version 3 an array of:
local UNFINISHED_DEPENDENTS = 1 -- number of unfinished tasks that depend on this one
local IS_HOLDING = 2 -- 1: it counts in UNFINISHED_DEPENDENTS of its dependencies
local PARENT, PARENT_SEQUENCE = 3, 4 -- "" for none; the sequence is "" unless the parent counts it
local HELD_BY_PARENT = 5 -- 1 until the parent has completed or is removed
local CHILD_TOTAL, CHILD_COMPLETED, CHILD_DEAD, CHILD_CANCELLED = 6, 7, 8, 9
local UNCOMPLETED_DEPENDENTS = 10 -- number of tasks that depend on this one and have not completed
local IS_KEEPING = 11 -- 1: it counts in UNCOMPLETED_DEPENDENTS of its dependencies
local CANCELLED_BY = 12 -- 0, or the ID of the task whose cancellation with descendants reached it
local BY_ANCESTOR = 13 -- 1: CANCELLED_BY is an ancestor, and this task was unfinished when it was cancelled
local KEY_HOLD = 14 -- whether it blocks its ordered key while it waits for children: 0 or a value below
local KEEPS_KEY, YIELDS_KEY = 1, 2
local INHERITS_POSITION = 15 -- 1: it runs in its parent's place while the parent waits
local PLACEMENT = 16 -- only in a submission: {late, ordered, parent ordered, adopts, joins ancestors, scope}
-- Since mesh version 4, and absent unless adoption.lua or descendants.lua has set them:
local HAS_LINKS = 17 -- 1: it counts in UNCOMPLETED_DEPENDENTS of the tasks that it links to
local ADOPTERS = 18 -- IDs of the other parents that count it, until they have completed or are removed
local TREE = 19 -- an array of the following. A sum is {total, completed, dead, cancelled}, or 0.
local IS_BRANCH = 1 -- 1: its parent counts its branch
local REPORTED_COUNTS = 2 -- the sum of its branch as others count it; 0 for open
local IS_STALE = 3 -- 1: Settle has yet to update REPORTED_COUNTS
local OWNED, SHARED = 4, 5 -- the sums of the branches of its own children, and of its adopted ones
local BRANCHES = 6 -- number of children that these sums cover
local SHARED_WITH = 7 -- IDs of the adopters that count its branch
local OMISSION = 8 -- absent, or why it could not adopt a child: a value below
local OUT_OF_SCOPE, TOO_MANY = 1, 2
-- Since mesh version 4, and absent or false for none:
local DEBOUNCE = 7 -- {scoped key, the latest time to which it can be postponed or 0, DATA_AGE}
local DATA_AGE, NEWEST_DATA, OUTDATED_DATA = 3, 1, 2 -- whether its key has had a newer task; since mesh version 5
local RETENTION = 8 -- {ms if completed, ms otherwise, 1 if its queue counts it}; -1 ms: the mesh's default
-- With more WAITS than this a task is "wide", and WAITS may include finished tasks. See index_waits.
local MAX_EXACT_WAITS = 100
local ON_FAILURE = ":failure"

local function options_of(state)
  if state[OPTIONS] == "" then return { 0, "", 0, 0, {} } end
  return cmsgpack.unpack(state[OPTIONS])
end

-- Options by their packed form, for code that does not change them. Most tasks of a batch have the same.
local shared_options = setmetatable({ [""] = { 0, "", 0, 0, {} } }, { __index = function(known, packed)
  known[packed] = cmsgpack.unpack(packed)
  return known[packed]
end })

local function set_options(state, options)
  local is_plain = options[DEADLINE] == 0 and options[UNIQUE_KEY] == "" and options[AWAITED] == 0
    and (options[FAMILY] or 0) == 0 and #options <= FAMILY
  state[OPTIONS] = is_plain and #options[WAITS] == 0 and "" or cmsgpack.pack(options)
end

-- Returns nil if the task has no relations, unless `create` is set.
local function family_of(state, create)
  local has_family = (shared_options[state[OPTIONS]][FAMILY] or 0) ~= 0
  if not has_family and not create then return nil end
  local family = has_family and options_of(state)[FAMILY] or { 0, 0, "", "" }
  for slot = #family + 1, INHERITS_POSITION do family[slot] = 0 end
  return family
end

local function set_family(state, family)
  local options = options_of(state)
  local is_empty = family[PARENT] == ""
    and family[UNFINISHED_DEPENDENTS] + family[IS_HOLDING] + family[CHILD_TOTAL] == 0
    and family[UNCOMPLETED_DEPENDENTS] + family[IS_KEEPING] == 0
    and family[CANCELLED_BY] == 0 and family[HAS_LINKS] ~= 1
  options[FAMILY] = is_empty and 0 or family
  set_options(state, options)
end

local function has_open_children(family)
  return family[CHILD_TOTAL] > family[CHILD_COMPLETED] + family[CHILD_DEAD] + family[CHILD_CANCELLED]
end

local function is_open_sum(sum)
  return sum ~= 0 and sum[1] > sum[2] + sum[3] + sum[4]
end

local function has_open_descendants(family)
  local tree = family[TREE]
  return has_open_children(family) or (tree ~= nil and (is_open_sum(tree[OWNED]) or is_open_sum(tree[SHARED])))
end

-- Whether a task holds its children: it can run again, or its branch is counted by an ancestor or adopter
-- that can run again.
local function holds_children(state)
  if state[STATUS] ~= COMPLETED then return true end
  local family = family_of(state)
  local tree = family and family[TREE]
  return tree ~= nil and ((tree[IS_BRANCH] == 1 and family[HELD_BY_PARENT] == 1) or #tree[SHARED_WITH] > 0)
end

-- The state of a task's parent if it holds its children. Any other parent may be missing in a replay.
local function retaining_parent(family)
  if family[PARENT_SEQUENCE] == "" then return nil end
  local parent = load_task(family[PARENT])
  return parent and parent[SEQUENCE] == family[PARENT_SEQUENCE] and holds_children(parent) and parent or nil
end

local function index_stale_branch(id, tree)
  redis.call("ZADD", STALE_BRANCHES, tree[REPORTED_COUNTS] == 0 and 1 or 0, id)
end

-- A held task is needed by another one: it is in every snapshot, and in no retention index.
local function is_held(state)
  local family = family_of(state)
  if not family then return false end
  local tree = family[TREE]
  return family[UNFINISHED_DEPENDENTS] > 0 or family[HELD_BY_PARENT] == 1 or has_open_children(family)
    or (family[UNCOMPLETED_DEPENDENTS] > 0 and state[STATUS] == COMPLETED)
    or (tree ~= nil and (tree[IS_STALE] == 1 or #tree[SHARED_WITH] > 0))
end

local function awaits_children(state)
  return state.suspension ~= nil and state.suspension[FOR_CHILDREN] ~= 0
end

local function awaits_descendants(state)
  return state.suspension ~= nil and state.suspension[FOR_CHILDREN] == ALL_DESCENDANTS
end

local function is_finished(state)
  return FINISHED_INDEX[state[STATUS]] ~= nil
end

local function is_waiting(state)
  return state[OPTIONS] ~= "" and #shared_options[state[OPTIONS]][WAITS] > 0
end

-- Whether a scheduled task becomes pending at RUN_AT.
local function has_due_time(state)
  if state.suspension then return state.suspension[IS_TIMED] == 1 end
  return not is_waiting(state)
end

-- Whether other tasks wait for this one. If it has finished, they have not been settled yet.
local function is_awaited(state)
  return state[OPTIONS] ~= "" and shared_options[state[OPTIONS]][AWAITED] == 1
end

-- Returns the unfinished task that holds a unique key, or nil. It checks the task's state, so that a stale key
-- cannot block submissions.
local function unique_key_holder(key)
  local id = key ~= "" and redis.call("GET", UNIQUE .. key)
  if not id then return nil end
  return load_task(id) and not is_finished(tasks[id]) and id or nil
end

-- The set by which clients find a task by its key. A scope precedes the key, and ends with a control character.
local function keyed_index(options)
  local debounce, key = options[DEBOUNCE], options[UNIQUE_KEY]
  if debounce then key = debounce[1] elseif key == "" then return nil end
  return KEYED .. (debounce and "debounce:" or "unique:") .. (string.match(key, "^.*[\1-\31](.*)$") or key)
end

-- The retention sets of a task that has finished with `status`. Returns the set that expires it by age, its
-- score there, and the set in which its queue counts it, if any. Their names are those of keys.ts.
local function retention_of(state, status)
  local key = FINISHED_INDEX[status]
  local retention = state[OPTIONS] ~= "" and shared_options[state[OPTIONS]][RETENTION]
  if not retention then return key, state[FINISHED_AT] end
  local age_ms = retention[status == COMPLETED and 1 or 2]
  local queue_set = retention[3] == 1 and key .. ":queue:" .. queue_of(state[LANE]) or nil
  if age_ms < 0 then return key, state[FINISHED_AT], queue_set end
  return key .. ":own", state[FINISHED_AT] + age_ms, queue_set
end

-- Calls `action(key)` for each set that lists a waiting task. Rewriting a wide task for every dependency would
-- take quadratic time. It therefore watches one pseudo-random dependency, and the others only for failure. On
-- average, half of the rest have finished by the time that one does.
local function index_waits(options, action)
  local waits = options[WAITS]
  local watched = #waits > MAX_EXACT_WAITS
    and tonumber(string.sub(redis.sha1hex(waits[1] .. #waits), 1, 7), 16) % #waits + 1
  for i, awaited in ipairs(waits) do
    if not watched or i == watched then
      action(DEPENDENTS .. awaited)
    elseif options[CANCEL_ON_FAILURE] == 1 then
      action(DEPENDENTS .. awaited .. ON_FAILURE)
    end
  end
end

local function add_to_wait_indexes(id, state, options)
  if options[DEADLINE] > 0 then redis.call("ZADD", DEADLINES, options[DEADLINE], id) end
  index_waits(options, function(key) redis.call("ZADD", key, state[SEQUENCE], id) end)
end

-- Removes a task from the deadline and dependency indexes.
local function remove_from_wait_indexes(id, options)
  if options[DEADLINE] > 0 then redis.call("ZREM", DEADLINES, id) end
  index_waits(options, function(key) redis.call("ZREM", key, id) end)
end

-- Called for each changed task that has options. `before` is the status stored in Redis, or nil.
local function index_options(id, state, before)
  local options = shared_options[state[OPTIONS]]
  local key, was_unfinished = options[UNIQUE_KEY], before and not FINISHED_INDEX[before]
  -- A task may have options only for its retention or its family.
  if key == "" and not options[DEBOUNCE] and options[DEADLINE] + options[AWAITED] + #options[WAITS] == 0 then return end
  local debouncing, keyed = options[DEBOUNCE] and DEBOUNCING .. options[DEBOUNCE][1], keyed_index(options)
  -- A task from an earlier release is indexed when it finishes.
  if keyed and (not before or is_finished(state)) then redis.call("ZADD", keyed, state[SEQUENCE], id) end
  if is_finished(state) then
    if debouncing and state[STATUS] ~= COMPLETED and options[DEBOUNCE][DATA_AGE] == NEWEST_DATA then
      redis.call("ZADD", debouncing, state[SEQUENCE], id) -- the key's next task must find it
    elseif debouncing then
      redis.call("ZREM", debouncing, id)
    end
    -- A task restored from a snapshot may have dependents that are not settled yet.
    if not before and options[AWAITED] == 1 then
      redis.call("ZADD", SETTLING, state[STATUS] == COMPLETED and 1 or 0, id)
    end
    remove_from_wait_indexes(id, options)
    if key ~= "" and redis.call("GET", UNIQUE .. key) == id then redis.call("DEL", UNIQUE .. key) end
  elseif not was_unfinished then
    if key ~= "" then redis.call("SET", UNIQUE .. key, id) end
    if debouncing then redis.call("ZADD", debouncing, state[SEQUENCE], id) end
    add_to_wait_indexes(id, state, options)
  end
end
