-- A parent counts its children, and holds them (exempts them from retention) while it can run again: until it
-- has completed or is removed. A completed parent holds them while its own branch is counted (see
-- descendants.lua). The Settle command then releases them in batches of limited size.
--- @uses backlog-index.lua: order_prefix
--- @uses family.lua: adoption, children, descendants, owners, release_key
--- @uses flush.lua: flush
--- @uses holders.lua: unique_key_holder
--- @uses keys.lua: KEY
--- @uses options.lua: awaits_children, awaits_descendants, family_of, has_open_children, has_open_descendants
--- @uses options.lua: holds_children, is_finished, options_of, rollback_phase, set_family, set_option, shared_options
--- @uses outcome.lua: report, resume
--- @uses working-set.lua: load, load_task, tasks, touch

-- Whether a new child waits for a task other than its siblings.
function children.waits_outside(state, parent)
  local waits = options_of(state)[OPTION.WAITS]
  load(waits)
  for _, id in ipairs(waits) do
    local other = tasks[id]
    if other and other[STATUS] ~= COMPLETED and family_of(other, true)[FAMILY.PARENT_SEQUENCE] ~= parent[SEQUENCE] then
      return true
    end
  end
end

-- Makes a task's ancestors release their ordered keys while they wait. A descendant may have to wait for an
-- unrelated task, so ancestors that kept their keys could deadlock.
function children.yield_keys(entry, family)
  while family[FAMILY.PARENT_SEQUENCE] ~= "" do
    local id = family[FAMILY.PARENT]
    local parent = load_task(id)
    if not parent or parent[SEQUENCE] ~= family[FAMILY.PARENT_SEQUENCE] or parent[STATUS] == COMPLETED then return end
    family = family_of(parent)
    if family[FAMILY.KEY_HOLD] == KEY_HOLD.YIELDS then return end
    family[FAMILY.KEY_HOLD] = KEY_HOLD.YIELDS
    set_family(parent, family)
    touch(entry, id)
    if awaits_children(parent) then release_key(entry, parent) end
  end
end

-- Call it when a task has failed or was retried. The leader then cancels or continues its bound children, which are
-- those with `onParentFailure`. See child-sweeper.ts.
function children.request_sweep(entry, id)
  if not shared_options[tasks[id][OPTIONS]][OPTION.SWEEP] then return end
  set_option(tasks[id], OPTION.SWEEP, entry[ENTRY.INDEX])
  touch(entry, id)
  redis.call("ZADD", KEY.UNSWEPT, entry[ENTRY.INDEX], id)
  report(entry, OUTCOME.SWEEPS, id)
end

function children.end_sweep(entry, id)
  set_option(tasks[id], OPTION.SWEEP, 0)
  touch(entry, id)
  redis.call("ZREM", KEY.UNSWEPT, id)
  report(entry, OUTCOME.SWEEPS, id)
end

-- Gives a child the error by which a retry of its parent finds it.
function children.blame_parent(state)
  local message, name = "its parent " .. family_of(state)[FAMILY.PARENT] .. " did not complete", "ParentFailed"
  state[ERROR] = "\10" .. string.char(#message) .. message .. "\18" .. string.char(#name) .. name -- a TaskError
end

-- Returns whether a new bound child has missed its parent's sweep, and must be cancelled.
local function bind(state, parent, is_late)
  if not options_of(parent)[OPTION.SWEEP] then set_option(parent, OPTION.SWEEP, 0) end
  local is_too_late = is_late and (is_finished(parent) or rollback_phase(parent) == ROLLBACK_PHASE.ACTIVE)
  if is_too_late then children.blame_parent(state) end
  return is_too_late
end

-- Adds a new task to its parent. A completed parent may be missing in a replay, so it counts no new children.
-- Returns whether the task is late (its parent was not running), and whether it must be cancelled.
function children.join(entry, state)
  local family = family_of(state)
  if not family or family[FAMILY.PARENT] == "" then return end
  --- @unpacks CHILD_PLACEMENT
  local is_late, is_ordered, is_parent_ordered, _, joins_ancestors, is_bound = unpack(family[FAMILY.PLACEMENT] or {})
  family[FAMILY.PLACEMENT] = nil
  local parent = load_task(family[FAMILY.PARENT])
  if not parent or parent == state or parent[STATUS] == COMPLETED then
    set_family(state, family)
    return is_late
  end
  owners.inherit_sources(entry, state, parent)
  family[FAMILY.PARENT_SEQUENCE], family[FAMILY.HELD_BY_PARENT] = parent[SEQUENCE], 1
  local parent_family = family_of(parent, true)
  if is_parent_ordered and parent_family[FAMILY.CHILD_TOTAL] == 0 then
    parent_family[FAMILY.KEY_HOLD] = KEY_HOLD.KEEPS
  end
  if parent_family[FAMILY.KEY_HOLD] == KEY_HOLD.KEEPS and order_prefix(state) == order_prefix(parent) then
    family[FAMILY.INHERITS_POSITION] = 1
  end
  if is_late and parent_family[FAMILY.CANCELLED_BY] ~= 0 then
    family[FAMILY.CANCELLED_BY], family[FAMILY.BY_ANCESTOR] = parent_family[FAMILY.CANCELLED_BY], 1
  end
  if joins_ancestors then
    descendants.tree_of(family)[TREE.IS_BRANCH] = 1
    descendants.add_branch(parent_family, TREE.OWNED)
  end
  set_family(state, family)
  parent_family[FAMILY.CHILD_TOTAL] = parent_family[FAMILY.CHILD_TOTAL] + 1
  set_family(parent, parent_family)
  parent.has_new_children = true -- they enter the index at the next flush
  touch(entry, family[FAMILY.PARENT])
  if is_finished(parent) then descendants.update(entry, family[FAMILY.PARENT]) end
  if
    (is_ordered and family[FAMILY.INHERITS_POSITION] == 0)
    or (family[FAMILY.IS_HOLDING] == 1 and children.waits_outside(state, parent))
  then
    children.yield_keys(entry, family)
  end
  return is_late, (is_bound and bind(state, parent, is_late)) or family[FAMILY.BY_ANCESTOR] == 1
end

-- Returns the existing task that a child submission resolves to, if any, and adopts the holder of its
-- unique key.
function children.adopt(entry, parent_id, id, sequence, unique, scope, may_match)
  local linked = adoption.linked(parent_id, id)
  if linked then return linked end
  local holder = unique_key_holder(unique)
  if holder and not may_match(tasks[holder]) then return "" end
  if holder and adoption.link(entry, parent_id, id, sequence, holder, scope) then
    children.yield_keys(entry, { [FAMILY.PARENT] = parent_id, [FAMILY.PARENT_SEQUENCE] = tasks[parent_id][SEQUENCE] })
  end
  return holder
end

-- Counts a child that has reached (+1) or left (-1) a final status. The last one wakes a waiting parent.
function children.count(entry, child_id, family, status, delta)
  if family[FAMILY.ADOPTERS] then
    load(family[FAMILY.ADOPTERS])
    for _, id in ipairs(family[FAMILY.ADOPTERS]) do
      children.count_in(entry, id, status, delta, child_id)
    end
  end
  if family[FAMILY.PARENT_SEQUENCE] == "" then return end
  local id = family[FAMILY.PARENT]
  if load_task(id) and tasks[id][SEQUENCE] == family[FAMILY.PARENT_SEQUENCE] then
    children.count_in(entry, id, status, delta, child_id)
  end
end

-- The children of which any one wakes a task that waits for its children. A worker of release 0.6 names them as events.
local function named_children(suspension)
  if suspension[SUSPENSION.FOR_CHILD_IDS] then return suspension[SUSPENSION.FOR_CHILD_IDS] end
  local ids = {}
  for _, event in ipairs(suspension[SUSPENSION.FOR_EVENTS]) do
    ids[#ids + 1] = string.match(event, "^taskmesh:child:(.+)")
  end
  return ids
end

local function awaits_child(parent, child_id, status)
  if parent.suspension[SUSPENSION.FAILS_FAST] and status ~= COMPLETED then return true end
  for _, id in ipairs(named_children(parent.suspension)) do
    if id == child_id then return true end
  end
  return false
end

-- Whether a new suspension names a finished child. Other tasks do not count, because a replay may lack them. It also
-- replaces the ID under which a shared child was submitted with its own.
function children.is_any_finished(id, suspension)
  local ids = named_children(suspension)
  if suspension[SUSPENSION.FOR_CHILD_IDS] and family_of(tasks[id])[FAMILY.HAS_LINKS] == 1 then
    for at, child_id in ipairs(ids) do
      ids[at] = adoption.linked(id, child_id) or child_id
    end
  end
  load(ids)
  for _, child_id in ipairs(ids) do
    local family = tasks[child_id] and is_finished(tasks[child_id]) and family_of(tasks[child_id])
    if family and family[FAMILY.PARENT_SEQUENCE] == tasks[id][SEQUENCE] then return true end
    for _, adopter in ipairs(family and family[FAMILY.ADOPTERS] or {}) do
      if adopter == id then return true end
    end
  end
  return false
end

-- Updates the child counts of one parent or adopter.
function children.count_in(entry, id, status, delta, child_id)
  local parent = tasks[id]
  local parent_family = parent and family_of(parent)
  if not parent_family then return end
  local slot = status == COMPLETED and FAMILY.CHILD_COMPLETED
    or status == DEAD and FAMILY.CHILD_DEAD
    or FAMILY.CHILD_CANCELLED
  parent_family[slot] = math.max(0, parent_family[slot] + delta)
  set_family(parent, parent_family)
  local has_open = awaits_descendants(parent) and has_open_descendants or has_open_children
  if
    not awaits_children(parent)
    or parent.suspension[SUSPENSION.FOR_CHILDREN] == RELATIVES.BLOCKING_CHILDREN
    or (
      has_open(parent_family)
      and not (delta > 0 and entry[ENTRY.VERSION] >= RULE.CHILD_EVENTS and awaits_child(parent, child_id, status))
    )
  then
    return touch(entry, id)
  end
  resume(entry, id)
end

-- Call it when a task completes, and before one that did not complete is removed.
function children.begin_release(entry, id, state)
  local family = family_of(state)
  if not family then return end
  if family[FAMILY.HAS_LINKS] == 1 then
    for _, adopted in ipairs(adoption.release(entry, id, state)) do
      children.release_unless_held(entry, adopted)
    end
  end
  if family[FAMILY.CHILD_TOTAL] == 0 then return end
  if state[STATUS] == COMPLETED then
    children.release_unless_held(entry, id)
  else
    children.release(entry, id)
  end
end

-- Call it when a task may have stopped holding its children, and held them until now.
function children.release_unless_held(entry, id)
  if not holds_children(tasks[id]) then children.release(entry, id) end
end

-- Queues a task's children for the Settle command to release.
function children.release(entry, id)
  local state = tasks[id]
  local family = family_of(state)
  -- The children of a listed task are not held; see parentage.lua.
  if not family or family[FAMILY.CHILD_TOTAL] == 0 or (state.listing and not family[FAMILY.TREE]) then return end
  local key, after = KEY.CHILDREN_OF .. id, "(" .. state[SEQUENCE]
  if state.has_new_children then flush() end
  local first = redis.call("ZRANGEBYSCORE", key, after, "+inf", "WITHSCORES", "LIMIT", 0, 1)[2]
  if not first then return end
  redis.call("ZADD", KEY.RELEASING, first, id .. " " .. state[SEQUENCE])
  report(entry, OUTCOME.SETTLING, id)
end
