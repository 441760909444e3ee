-- If a child is submitted with a unique key that another task holds, the parent adopts that task. The parent
-- counts it, lists it and keeps its result, but does not own it: cancelling the parent's descendants
-- skips it. A link record in the parent's steps maps the submitted ID to it, for later submissions.
-- The limits here bound the work of one transition. Changing them needs a mesh version.
--- @uses family.lua: adoption, descendants
--- @uses flush.lua: flush
--- @uses holders.lua: retaining_parent
--- @uses keys.lua: KEY
--- @uses options.lua: ON_FAILURE, family_of, is_awaited, is_finished, is_waiting, set_family
--- @uses state.lua: queue_of
--- @uses steps.lua: steps
--- @uses working-set.lua: load, load_task, tasks, touch

local function index_in(list, value)
  for at, other in ipairs(list) do
    if other == value then return at end
  end
end

-- Returns the task that an earlier submission of this ID was linked to, if any.
function adoption.linked(parent_id, id)
  -- A completed parent may be missing in a replay.
  if not load_task(parent_id) or tasks[parent_id][STATUS] == COMPLETED then return nil end
  local packed = steps.find(parent_id, STEP_KIND.LINK, id)
  return packed and cmsgpack.unpack(packed)[STEP.VALUE]
end

function adoption.family_of(state)
  local family = family_of(state, true)
  family[FAMILY.PLACEMENT], family[FAMILY.HAS_LINKS], family[FAMILY.ADOPTERS] =
    0, family[FAMILY.HAS_LINKS] or 0, family[FAMILY.ADOPTERS] or {}
  return family
end

-- The IDs of the tasks that may wait for this one: its parent, its adopters and up to `limit` dependents.
function adoption.waiters_of(id, limit)
  local state = tasks[id]
  local family = family_of(state, true)
  local ids = { unpack(family[FAMILY.ADOPTERS] or {}) }
  if retaining_parent(family) then ids[#ids + 1] = family[FAMILY.PARENT] end
  if state[STATUS] == COMPLETED or not is_awaited(state) then return ids end
  flush() -- the dependents that this batch has added
  for _, key in ipairs({ KEY.DEPENDENTS .. id, KEY.DEPENDENTS .. id .. ON_FAILURE }) do
    for _, dependent in ipairs(redis.call("ZRANGE", key, 0, limit - 1)) do
      ids[#ids + 1] = dependent
    end
  end
  return ids
end

-- Whether the holder is the parent or may wait for it, directly or through other tasks. Returns nil if
-- there are too many tasks to search.
function adoption.closes_cycle(parent_id, holder_id)
  local MAX_SEARCHED = 1000
  if holder_id == parent_id then return true end
  if family_of(tasks[holder_id], true)[FAMILY.CHILD_TOTAL] == 0 and not is_waiting(tasks[holder_id]) then
    return false
  end
  local visited, is_visited = { parent_id }, { [parent_id] = true }
  for _, id in ipairs(visited) do
    if #visited > MAX_SEARCHED then return nil end
    for _, waiter in ipairs(load_task(id) and adoption.waiters_of(id, MAX_SEARCHED) or {}) do
      if waiter == holder_id then return true end
      if not is_visited[waiter] then
        visited[#visited + 1], is_visited[waiter] = waiter, true
      end
    end
  end
  return false
end

-- Returns whether a holder that is new to the parent becomes its child. If it should but cannot, also
-- returns the reason. `scope` lists the queues that the submitter may access, or is false for all.
function adoption.verdict(parent_id, holder_id, scope, has_capacity)
  local MAX_ADOPTERS = 1000
  local family = family_of(tasks[holder_id], true)
  if family[FAMILY.PARENT_SEQUENCE] == tasks[parent_id][SEQUENCE] then return false end
  if scope and not index_in(scope, queue_of(tasks[holder_id][LANE])) then return false, OMISSION.OUT_OF_SCOPE end
  local is_cycle = adoption.closes_cycle(parent_id, holder_id)
  if is_cycle then return false end
  if is_cycle == nil or not has_capacity or #(family[FAMILY.ADOPTERS] or {}) >= MAX_ADOPTERS then
    return false, OMISSION.TOO_MANY
  end
  return true
end

-- Whether a task is in a branch that the parent already counts. Returns false if the tree is too deep to check.
function adoption.is_counted(family, parent_id)
  local MAX_HEIGHT = 100
  for _ = 1, MAX_HEIGHT do
    local parent = family[FAMILY.TREE] and family[FAMILY.TREE][TREE.IS_BRANCH] == 1 and retaining_parent(family)
    if not parent then return false end
    if family[FAMILY.PARENT] == parent_id then return true end
    family = family_of(parent)
    if index_in(family[FAMILY.TREE][TREE.SHARED_WITH], parent_id) then return true end
  end
  return false
end

-- Makes an adopted child and its descendants count as descendants of the parent.
function adoption.share_branch(family, parent_id, parent_family)
  local tree, parent_tree = descendants.tree_of(family), descendants.tree_of(parent_family)
  -- Its children from before mesh version 4 are not counted, so the parent's sums do not cover it.
  if tree[TREE.BRANCHES] < family[FAMILY.CHILD_TOTAL] then return end
  if adoption.is_counted(family, parent_id) then
    parent_tree[TREE.BRANCHES] = parent_tree[TREE.BRANCHES] + 1
  else
    table.insert(tree[TREE.SHARED_WITH], parent_id)
    descendants.add_branch(parent_family, TREE.SHARED)
  end
end

-- Links the submission of `id` to the unfinished task `holder_id`. Returns whether that added a child.
function adoption.link(entry, parent_id, id, sequence, holder_id, scope)
  local MAX_LINKS = 10000
  local parent, holder = tasks[parent_id], tasks[holder_id]
  if not parent or parent[STATUS] == COMPLETED then return false end
  local usage = steps.usage(parent_id)
  local record = STEP {
    INDEX = entry[ENTRY.INDEX],
    AT = entry[ENTRY.AT_MS],
    KIND = STEP_KIND.LINK,
    NAME = id,
    FENCE = "-" .. sequence,
    ATTEMPT = 0,
    DURATION = -1,
    VALUE = holder_id,
  }
  local has_capacity = usage[steps.charge(usage, record)] <= MAX_LINKS
  local is_new, is_child, omission = not redis.call("ZSCORE", KEY.ADOPTED .. parent_id, holder_id), false, nil
  if is_new then
    is_child, omission = adoption.verdict(parent_id, holder_id, scope, has_capacity)
  end
  if is_child then record[STEP.FENCE] = sequence end
  if has_capacity then steps.append(parent_id, usage, record) end

  local family = adoption.family_of(holder)
  local parent_family = holder == parent and family or adoption.family_of(parent)
  if is_new and has_capacity then family[FAMILY.UNCOMPLETED_DEPENDENTS] = family[FAMILY.UNCOMPLETED_DEPENDENTS] + 1 end
  if is_child then
    table.insert(family[FAMILY.ADOPTERS], parent_id)
    adoption.share_branch(family, parent_id, parent_family)
    parent_family[FAMILY.CHILD_TOTAL] = parent_family[FAMILY.CHILD_TOTAL] + 1
  end
  if omission then descendants.tree_of(parent_family)[TREE.OMISSION] = omission end
  parent_family[FAMILY.HAS_LINKS] = 1
  set_family(holder, family)
  touch(entry, holder_id)
  set_family(parent, parent_family)
  touch(entry, parent_id)
  return is_child
end

-- The parent cannot run again, so it releases its linked tasks and stops counting the unfinished ones.
-- Returns the IDs of those whose branches it counted.
function adoption.release(entry, parent_id, parent)
  local links = redis.call("ZRANGE", KEY.ADOPTED .. parent_id, 0, -1, "WITHSCORES")
  local ids, unshared, unfinished = {}, {}, 0
  for i = 1, #links, 2 do
    ids[#ids + 1] = links[i]
  end
  load(ids)
  for i, id in ipairs(ids) do
    local state, score = tasks[id], tonumber(links[2 * i])
    -- Ignore a newer task that reuses the ID of a removed one.
    if state and tonumber(state[SEQUENCE]) < math.abs(score) then
      local family = adoption.family_of(state)
      family[FAMILY.UNCOMPLETED_DEPENDENTS] = math.max(0, family[FAMILY.UNCOMPLETED_DEPENDENTS] - 1)
      local at = index_in(family[FAMILY.ADOPTERS], parent_id)
      if at then table.remove(family[FAMILY.ADOPTERS], at) end
      at = family[FAMILY.TREE] and index_in(family[FAMILY.TREE][TREE.SHARED_WITH], parent_id)
      if at then
        table.remove(family[FAMILY.TREE][TREE.SHARED_WITH], at)
        unshared[#unshared + 1] = id
      end
      set_family(state, family)
      touch(entry, id)
      if score > 0 and not is_finished(state) then
        unfinished = unfinished + 1
        redis.call("ZREM", KEY.ADOPTED .. parent_id, id)
      end
    end
  end
  local parent_family = adoption.family_of(parent)
  parent_family[FAMILY.HAS_LINKS], parent_family[FAMILY.CHILD_TOTAL] = 0, parent_family[FAMILY.CHILD_TOTAL] - unfinished
  set_family(parent, parent_family)
  return unshared
end
