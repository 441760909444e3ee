-- A parent counts its children, and holds them for as long as it can run again: until it has completed
-- or is removed. Settle then releases them in bounded steps.
--- @include "outcome.lua"
--- @include "flush.lua"
local children = {}

-- Adds a new task to its parent. A completed parent may be missing in a replay, so it counts no more.
function children.join(entry, state)
  local family = family_of(state)
  if not family or family[PARENT] == "" then return end
  if tasks[family[PARENT]] == nil then load({ family[PARENT] }) end
  local parent = tasks[family[PARENT]]
  if not parent or parent == state or parent[STATUS] == COMPLETED then return end
  family[PARENT_SEQUENCE], family[HELD_BY_PARENT] = parent[SEQUENCE], 1
  set_family(state, family)
  local counts = family_of(parent, true)
  counts[CHILD_TOTAL] = counts[CHILD_TOTAL] + 1
  set_family(parent, counts)
  parent.has_new_children = true -- they enter the index at the next flush
  touch(entry, family[PARENT])
end

-- Counts a child that has reached (+1) or left (-1) a final status. The last one wakes a waiting parent.
function children.count(entry, family, status, delta)
  if family[PARENT_SEQUENCE] == "" then return end
  local id = family[PARENT]
  if tasks[id] == nil then load({ id }) end
  local parent = tasks[id]
  local counts = parent and parent[SEQUENCE] == family[PARENT_SEQUENCE] and family_of(parent)
  if not counts then return end
  local slot = status == COMPLETED and CHILD_COMPLETED or status == DEAD and CHILD_DEAD or CHILD_CANCELLED
  counts[slot] = math.max(0, counts[slot] + delta)
  set_family(parent, counts)
  if has_open_children(counts) or not awaits_children(parent) then return touch(entry, id) end
  resume(entry, id)
end

-- Call it when a task completes, and before one that did not complete is removed.
function children.begin_release(entry, id, state)
  local family = family_of(state)
  if not family or family[CHILD_TOTAL] == 0 then return end
  local key, after = CHILDREN_OF .. id, "(" .. state[SEQUENCE]
  if state.has_new_children then flush() end
  local first = redis.call("ZRANGEBYSCORE", key, after, "+inf", "WITHSCORES", "LIMIT", 0, 1)[2]
  if not first then return end
  redis.call("ZADD", RELEASING, first, id .. " " .. state[SEQUENCE])
  report(entry, OUTCOME.SETTLING, id)
end
