-- Updates dependents when a task finishes. The task is added to a set and reported to the leader. Settle then
-- processes a limited number of its dependents per entry.
--- @uses backlog-index.lua: varint_at
--- @uses family.lua: children, deaths, descendants, parentage, release_key, rollbacks
--- @uses keys.lua: KEY
--- @uses options.lua: family_of, is_awaited, is_finished, options_of, rollback_phase, set_family, set_options
--- @uses outcome.lua: mark_changed, report
--- @uses working-set.lua: load, tasks, touch
--- @defines begin_waiting, cancel_dependent, dependencies_of, hold_dependencies, make_ready, mark_awaited, on_finished
--- @defines terminate

local AFTER_TAG, POLICY_TAG = 258, 264 -- protobuf tags of TaskDefinition

-- Returns the IDs in the task's `after` field, and its CANCEL_ON_FAILURE value. It parses the definition,
-- because the options no longer contain them once the task has stopped waiting.
local function dependencies_of(state)
  local bytes, at, ids = state[DEFINITION], 1, {}
  while at < #bytes do
    local tag, value
    tag, at = varint_at(bytes, at)
    value, at = varint_at(bytes, at)
    if tag >= POLICY_TAG then return ids, (tag == POLICY_TAG and value == ON_DEPENDENCY_FAILURE.RUN) and 0 or 1 end
    if tag == AFTER_TAG then ids[#ids + 1] = string.sub(bytes, at, at + value - 1) end
    if tag % 8 == 2 then at = at + value end
  end
  return ids, 1
end

-- Holds (+1) or releases (-1) the dependencies of a task, and returns those that exist. The deltas are added
-- to their UNFINISHED_DEPENDENTS and UNCOMPLETED_DEPENDENTS.
local function hold_dependencies(entry, state, ids, holders_delta, keepers_delta)
  local sequence, existing = tonumber(state[SEQUENCE]), {}
  load(ids)
  for _, id in ipairs(ids) do
    local dependency = tasks[id]
    -- Ignore a newer task that reuses the ID of a removed dependency.
    if dependency and tonumber(dependency[SEQUENCE]) < sequence then
      local family = family_of(dependency, true)
      family[FAMILY.UNFINISHED_DEPENDENTS] = math.max(0, family[FAMILY.UNFINISHED_DEPENDENTS] + holders_delta)
      family[FAMILY.UNCOMPLETED_DEPENDENTS] = math.max(0, family[FAMILY.UNCOMPLETED_DEPENDENTS] + keepers_delta)
      set_family(dependency, family)
      touch(entry, id)
      existing[#existing + 1] = id
    end
  end
  return existing
end

local function mark_awaited(entry, id)
  local options = options_of(tasks[id])
  if options[OPTION.AWAITED] == 1 then return end
  options[OPTION.AWAITED] = 1
  set_options(tasks[id], options)
  touch(entry, id)
end

-- Updates a task's ordered key, relatives and dependents. Call it for each task that finishes.
local function on_finished(entry, id, state)
  release_key(entry, state)
  if state[STATUS] == DEAD then deaths.record(entry, id) end
  if state[OPTIONS] == "" then return end
  local family = family_of(state)
  if family then
    if family[FAMILY.IS_HOLDING] == 1 then
      local was_keeping = state[STATUS] == COMPLETED and family[FAMILY.IS_KEEPING] or 0
      family[FAMILY.IS_HOLDING], family[FAMILY.IS_KEEPING] = 0, family[FAMILY.IS_KEEPING] - was_keeping
      set_family(state, family)
      hold_dependencies(entry, state, (dependencies_of(state)), -1, -was_keeping)
    end
    children.count(entry, id, family, state[STATUS], 1)
    if state.listing and state.listing[LISTING.PARENTAGE] ~= 0 then parentage.finished(entry, id) end
    if family[FAMILY.TREE] then descendants.update(entry, id) end
    if state[STATUS] == COMPLETED then
      children.begin_release(entry, id, state)
    else
      children.request_sweep(entry, id)
    end
  end
  if not is_awaited(state) then return end
  redis.call("ZADD", KEY.SETTLING, state[STATUS] == COMPLETED and 1 or 0, id)
  report(entry, OUTCOME.SETTLING, id)
end

-- Makes an unfinished task cancelled or dead, or starts its rollback.
local function terminate(entry, id, status, skips_undos)
  if not skips_undos and rollback_phase(tasks[id]) == ROLLBACK_PHASE.DECLARED then
    return rollbacks.begin(entry, id, status)
  end
  tasks[id][STATUS], tasks[id][FINISHED_AT] = status, entry[ENTRY.AT_MS]
  mark_changed(entry, id)
  on_finished(entry, id, tasks[id])
end

local function cancel_dependent(entry, id, awaited)
  local message, name = "the task " .. awaited .. ", which it waited for, did not complete", "DependencyFailed"
  tasks[id][ERROR] = "\10" .. string.char(#message) .. message .. "\18" .. string.char(#name) .. name -- a TaskError
  terminate(entry, id, CANCELLED)
end

-- A task with no remaining dependencies becomes pending, or stays scheduled until its start time.
local function make_ready(entry, id)
  local state = tasks[id]
  if state[RUN_AT] > entry[ENTRY.AT_MS] then return touch(entry, id) end
  state[STATUS] = PENDING
  mark_changed(entry, id)
  report(entry, OUTCOME.PROMOTED, id) -- the leader has not loaded it yet
end

-- Makes a new task wait for its unfinished dependencies. An unknown ID belongs to a task that finished and was
-- removed, so it cannot be assumed to have completed.
local function begin_waiting(entry, id)
  local state = tasks[id]
  local options, waits, failed = options_of(state), {}, nil
  local family = family_of(state)
  if family and family[FAMILY.IS_HOLDING] == 1 then
    hold_dependencies(entry, state, options[OPTION.WAITS], 1, family[FAMILY.IS_KEEPING])
  else
    load(options[OPTION.WAITS])
  end
  for _, awaited in ipairs(options[OPTION.WAITS]) do
    local dependency = tasks[awaited]
    if dependency and not is_finished(dependency) then
      waits[#waits + 1] = awaited
      mark_awaited(entry, awaited)
    elseif options[OPTION.CANCEL_ON_FAILURE] == 1 and not (dependency and dependency[STATUS] == COMPLETED) then
      failed = failed or awaited
    end
  end
  options[OPTION.WAITS] = waits
  set_options(state, options)
  state[STATUS] = SCHEDULED
  if failed then return cancel_dependent(entry, id, failed) end
  mark_changed(entry, id)
  if #waits == 0 then make_ready(entry, id) end
end
