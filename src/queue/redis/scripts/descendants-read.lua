-- Reads a task's state and the next of its descendants, depth first. Read-only.
-- A position consists of three sequence numbers: the child whose branch is being read, the current task in
-- that branch (-1 for none), and the last listed child of the current task.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  id   ARGV[2] page size   ARGV[3] the first sequence to omit, or "+inf"   ARGV[4…6] position
-- Returns  nil if there is no such task; "stale" while an ancestor may still count a reopened branch as
--          closed; or {state, applied entry as stored, position to continue from or "", id, position, …}
--- @uses keys.lua: KEY
--- @uses options.lua: family_of
--- @uses state.lua: read_state, unpack_state

-- Backtracking from a long chain lists nothing, so the page size does not limit the work.
local MAX_MOVES = 2000
local root_id, limit, upper_bound = ARGV[1], tonumber(ARGV[2]), "(" .. ARGV[3]
local branch, last_child = ARGV[4], ARGV[6]
local stored = redis.call("GET", KEY.STATE .. root_id)
if not stored then return nil end
if #redis.call("ZRANGEBYSCORE", KEY.STALE_BRANCHES, 0, 0, "LIMIT", 0, 1) > 0 then return "stale" end
local root, reply = unpack_state(stored), { stored, redis.call("GET", KEY.APPLIED), "" }

local function read_task(id)
  local state = id and read_state(id)
  if not state then return nil end
  return { id = id, sequence = state[SEQUENCE], family = family_of(state, true) }
end

local function first_member_after(key, sequence)
  return unpack(redis.call("ZRANGEBYSCORE", key, "(" .. sequence, upper_bound, "WITHSCORES", "LIMIT", 0, 1))
end

local function is_shared(task)
  for _, adopter in ipairs(task.family[FAMILY.TREE] and task.family[FAMILY.TREE][TREE.SHARED_WITH] or {}) do
    if adopter == root_id then return true end
  end
  return false
end

local function is_child(task, parent_sequence)
  return task ~= nil and task.family[FAMILY.PARENT_SEQUENCE] == parent_sequence
end

local current = read_task(redis.call("ZRANGEBYSCORE", KEY.ALL, ARGV[5], ARGV[5])[1])
local branch_root_id = redis.call("ZRANGEBYSCORE", KEY.ADOPTED .. root_id, branch, branch)[1]
  or redis.call("ZRANGEBYSCORE", KEY.CHILDREN_OF .. root_id, branch, branch)[1]

local function position()
  return branch .. " " .. (current and current.sequence or "-1") .. " " .. last_child
end

local function visit(task)
  current, last_child, limit = task, task.sequence, limit - 1
  reply[#reply + 1] = task.id
  reply[#reply + 1] = position()
end

-- Returns false after the last branch.
local function next_branch()
  local own, own_sequence = first_member_after(KEY.CHILDREN_OF .. root_id, branch)
  local adopted, adopted_sequence = first_member_after(KEY.ADOPTED .. root_id, branch)
  local is_own = own and (not adopted or tonumber(own_sequence) < tonumber(adopted_sequence))
  if is_own then
    branch_root_id, branch = own, own_sequence
  elseif adopted then
    branch_root_id, branch = adopted, adopted_sequence
  else
    return false
  end
  local task = read_task(branch_root_id)
  if (is_own and is_child(task, root[SEQUENCE])) or (not is_own and task and is_shared(task)) then visit(task) end
  return true
end

local function move_in_branch()
  local id, sequence
  if current.family[FAMILY.CHILD_TOTAL] > 0 then
    id, sequence = first_member_after(KEY.CHILDREN_OF .. current.id, last_child)
  end
  if id then
    local task = read_task(id)
    if is_child(task, current.sequence) then
      visit(task)
    else
      last_child = sequence
    end
  else
    last_child, current =
      current.sequence, current.id ~= branch_root_id and read_task(current.family[FAMILY.PARENT]) or nil
  end
end

for _ = 1, MAX_MOVES do
  if limit == 0 then break end
  if current then
    move_in_branch()
  elseif not next_branch() then
    return reply
  end
end
reply[3] = position()
return reply
