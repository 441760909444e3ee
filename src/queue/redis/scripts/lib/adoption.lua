-- A child submission whose unique key another task holds makes that task an adopted child. The parent
-- counts it, lists it and keeps its result, but does not own it: cancelling the parent's descendants
-- leaves it alone. A link among the parent's steps maps the submitted ID to it, for later submissions.
--- @include "outcome.lua"
--- @include "options.lua"
--- @include "descendants.lua"
local adoption = {}

local function position_in(list, value)
  for at, other in ipairs(list) do
    if other == value then return at end
  end
end

-- Returns the task that an earlier submission of this ID was linked to, if any.
function adoption.linked(parent_id, id)
  -- A completed parent may be missing in a replay.
  if tasks[parent_id] == nil then load({ parent_id }) end
  if not tasks[parent_id] or tasks[parent_id][STATUS] == COMPLETED then return nil end
  local packed = steps.find(parent_id, STEP_LINK, id)
  return packed and cmsgpack.unpack(packed)[STEP_VALUE]
end

function adoption.family_of(state)
  local family = family_of(state, true)
  family[PLACEMENT], family[HAS_LINKS], family[ADOPTERS] = 0, family[HAS_LINKS] or 0, family[ADOPTERS] or {}
  return family
end

-- Whether `task` is `state` or one of its ancestors, which may be waiting for it. True if that is too far to tell.
function adoption.is_above(task, state)
  local MAX_DEPTH = 100
  for _ = 1, MAX_DEPTH do
    if state == task then return true end
    local family = family_of(state)
    if not family or family[PARENT_SEQUENCE] == "" then return false end
    if tasks[family[PARENT]] == nil then load({ family[PARENT] }) end
    state = tasks[family[PARENT]]
    if not state or state[SEQUENCE] ~= family[PARENT_SEQUENCE] or state[STATUS] == COMPLETED then return false end
  end
  return true
end

-- Whether a task is in a branch that the parent already counts. False if that is too far to tell.
function adoption.is_counted(family, parent_id)
  local MAX_HEIGHT = 100
  for _ = 1, MAX_HEIGHT do
    local above = family[TREE] and family[TREE][IS_BRANCH] == 1 and holding_parent(family)
    if not above then return false end
    if family[PARENT] == parent_id then return true end
    family = family_of(above)
    if position_in(family[TREE][SHARED_WITH], parent_id) then return true end
  end
  return false
end

-- Makes an adopted child and its descendants count as descendants of the parent.
function adoption.share_branch(family, parent_id, counts)
  local tree, parent_tree = descendants.tree_of(family), descendants.tree_of(counts)
  -- Its children from before mesh version 4 are not counted, so the parent's sums do not cover it.
  if tree[BRANCHES] < family[CHILD_TOTAL] then return end
  if adoption.is_counted(family, parent_id) then
    parent_tree[BRANCHES] = parent_tree[BRANCHES] + 1
  else
    table.insert(tree[SHARED_WITH], parent_id)
    descendants.add_branch(counts, SHARED)
  end
end

-- Links the submission of `id` to the unfinished task `holder_id`. Returns whether that added a child.
function adoption.link(entry, parent_id, id, sequence, holder_id)
  -- They bound the work of one transition. Changing them needs a mesh version.
  local MAX_LINKS, MAX_ADOPTERS = 10000, 1000
  local parent, holder = tasks[parent_id], tasks[holder_id]
  if not parent or parent[STATUS] == COMPLETED then return false end
  local family, is_new = adoption.family_of(holder), not redis.call("ZSCORE", ADOPTED .. parent_id, holder_id)
  local is_child = is_new and family[PARENT_SEQUENCE] ~= parent[SEQUENCE] and not adoption.is_above(holder, parent)
  local usage = steps.usage(parent_id)
  local record = { entry[1], entry[2], STEP_LINK, id, (is_child and "" or "-") .. sequence, 0, -1, holder_id }
  if usage[steps.charge(usage, record)] > MAX_LINKS or (is_child and #family[ADOPTERS] >= MAX_ADOPTERS) then
    return false
  end
  steps.append(parent_id, usage, record)
  if is_new then family[KEEPERS] = family[KEEPERS] + 1 end
  set_family(holder, family) -- the holder may be the parent
  local counts = adoption.family_of(parent)
  if is_child then
    table.insert(family[ADOPTERS], parent_id)
    adoption.share_branch(family, parent_id, counts)
    set_family(holder, family)
  end
  touch(entry, holder_id)
  counts[HAS_LINKS], counts[CHILD_TOTAL] = 1, counts[CHILD_TOTAL] + (is_child and 1 or 0)
  set_family(parent, counts)
  touch(entry, parent_id)
  return is_child
end

-- The parent cannot run again, so it gives up its linked tasks and stops counting the unfinished ones.
-- Returns the IDs of those whose branches it counted.
function adoption.release(entry, parent_id, parent)
  local links = redis.call("ZRANGE", ADOPTED .. parent_id, 0, -1, "WITHSCORES")
  local ids, unshared, unfinished = {}, {}, 0
  for i = 1, #links, 2 do ids[#ids + 1] = links[i] end
  load(ids)
  for i, id in ipairs(ids) do
    local state, score = tasks[id], tonumber(links[2 * i])
    -- A younger task has only reused the ID of a removed one.
    if state and tonumber(state[SEQUENCE]) < math.abs(score) then
      local family = adoption.family_of(state)
      family[KEEPERS] = math.max(0, family[KEEPERS] - 1)
      local at = position_in(family[ADOPTERS], parent_id)
      if at then table.remove(family[ADOPTERS], at) end
      at = family[TREE] and position_in(family[TREE][SHARED_WITH], parent_id)
      if at then
        table.remove(family[TREE][SHARED_WITH], at)
        unshared[#unshared + 1] = id
      end
      set_family(state, family)
      touch(entry, id)
      if score > 0 and not has_ended(state) then
        unfinished = unfinished + 1
        redis.call("ZREM", ADOPTED .. parent_id, id)
      end
    end
  end
  local counts = adoption.family_of(parent)
  counts[HAS_LINKS], counts[CHILD_TOTAL] = 0, counts[CHILD_TOTAL] - unfinished
  set_family(parent, counts)
  return unshared
end
