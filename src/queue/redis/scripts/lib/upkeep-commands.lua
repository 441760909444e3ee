-- The commands that the leader proposes automatically: Promote, Expire, Overdue and Settle.
--- @uses attempt-history.lua: record_attempt
--- @uses commands.lua: strides, transitions
--- @uses dependencies.lua: cancel_dependent, make_ready, terminate
--- @uses family.lua: children, deaths, descendants
--- @uses flush.lua: flush
--- @uses kept-keys.lua: remove_expired_keys, store_key
--- @uses keys.lua: KEY
--- @uses options.lua: ON_FAILURE, add_to_wait_indexes, family_of, is_awaited, is_finished, is_waiting, options_of
--- @uses options.lua: is_dead_head, remove_from_wait_indexes, set_family, set_options
--- @uses outcome.lua: mark_changed, report
--- @uses queue-keys.lua: task_keys_of
--- @uses relatives.lua: release_relatives
--- @uses removal.lua: remove_tasks
--- @uses state.lua: FINISHED_INDEX
--- @uses working-set.lua: call_in_chunks, load, load_task, tasks, touch

-- Promote: makes due scheduled tasks pending, earliest first, up to a limit. Reports each one.
local function promote(entry, command)
  flush() -- include this batch's changes so far
  local due = redis.call("ZRANGEBYSCORE", KEY.DUE, "-inf", entry[ENTRY.AT_MS], "LIMIT", 0, command[PROMOTE.LIMIT])
  load(due)
  for _, id in ipairs(due) do
    local state = tasks[id]
    state[STATUS] = PENDING
    mark_changed(entry, id)
    report(entry, OUTCOME.PROMOTED, id)
  end
end

transitions[COMMAND_KIND.PROMOTE] = promote

-- Expire: removes finished tasks that exceed their retention, oldest first, up to one limit for all rules. It
-- skips a task whose dependents are not settled yet, because a snapshot needs that task to settle them.
local function expire(entry, command)
  if command[EXPIRE.KEY_LIMIT] > 0 then remove_expired_keys(entry[ENTRY.AT_MS], command[EXPIRE.KEY_LIMIT]) end
  if command[EXPIRE.MAX_EVENT_RECORDS] > 0 then
    redis.call("XTRIM", KEY.EVENTS, "MAXLEN", command[EXPIRE.MAX_EVENT_RECORDS])
  end
  for _, key in ipairs(command[EXPIRE.REDACTED]) do
    local stored = redis.call("GET", KEY.IDEMPOTENT .. key)
    if stored then
      -- A resend still has no effect, and reports that the task does not exist.
      local until_ms, outcome = cmsgpack.unpack(stored)
      store_key(
        key,
        cmsgpack.pack(RESPONSE {
          CHANGED_IDS = cmsgpack.unpack(outcome)[RESPONSE.CHANGED_IDS],
          STATUS = 0,
          STATE = "",
          KEY_HOLDER = "",
        }),
        entry[ENTRY.AT_MS],
        until_ms
      )
    end
  end
  flush() -- include the tasks that this batch has finished
  for _, queue in ipairs(command[EXPIRE.FORGOTTEN]) do
    if redis.call("EXISTS", task_keys_of(queue)) == 0 then
      redis.call("ZREM", KEY.QUEUES, queue)
      redis.pcall("ZREM", KEY.QUEUES_USED, queue) -- it is no part of the state, so its damage must not stop the log
    end
  end
  local remaining, rules = command[EXPIRE.LIMIT], command[EXPIRE.RULES]
  for i = 1, #rules, EXPIRE_RULE.LENGTH do
    local key = FINISHED_INDEX[rules[i + EXPIRE_RULE.STATUS]]
      and FINISHED_INDEX[rules[i + EXPIRE_RULE.STATUS]] .. rules[i + EXPIRE_RULE.SET_SUFFIX]
    local changed_through = rules[i + EXPIRE_RULE.CHANGED_THROUGH] > 0 and rules[i + EXPIRE_RULE.CHANGED_THROUGH]
      or math.huge
    if key and remaining > 0 then
      local excess = redis.call("ZCARD", key) - rules[i + EXPIRE_RULE.MAX_COUNT]
      local due =
        redis.call("ZRANGEBYSCORE", key, "-inf", "(" .. rules[i + EXPIRE_RULE.FINISHED_BEFORE], "LIMIT", 0, remaining)
      local count = math.min(remaining, math.max(excess, #due))
      if count > 0 then
        local ids = count == #due and due or redis.call("ZRANGE", key, 0, count - 1)
        load(ids)
        local removable = {}
        for _, id in ipairs(ids) do
          local is_due = not is_awaited(tasks[id]) and tasks[id][CHANGED] <= changed_through
          if is_due and not (is_dead_head(tasks[id]) and deaths.pin_if_awaited(entry, id)) then
            removable[#removable + 1] = id
            if rules[i + EXPIRE_RULE.STATUS] ~= COMPLETED then release_relatives(entry, id, tasks[id]) end
          end
        end
        if #removable > 0 then remove_tasks(removable, entry) end
        remaining = remaining - #ids
      end
    end
  end
end

transitions[COMMAND_KIND.EXPIRE] = expire

-- Overdue: marks tasks past their deadline as dead, whatever they are waiting for. Finished tasks and those
-- whose deadline was cleared are unchanged. A pending one is reported so that the leader reloads it.
local function overdue(entry, command)
  for _, id in ipairs(command[OVERDUE.ITEMS]) do
    local state = tasks[id]
    local deadline = state and not is_finished(state) and options_of(state)[OPTION.DEADLINE] or 0
    if deadline > 0 and deadline <= entry[ENTRY.AT_MS] then
      if state[STATUS] == RUNNING then
        record_attempt(state, entry[ENTRY.AT_MS], ATTEMPT_OUTCOME.TIMED_OUT, "deadline exceeded", entry[ENTRY.INDEX])
      end
      state[ERROR] = command[OVERDUE.ERROR]
      terminate(entry, id, DEAD)
    elseif state and state[STATUS] == PENDING then
      report(entry, OUTCOME.PROMOTED, id)
    end
  end
end

transitions[COMMAND_KIND.OVERDUE], strides[COMMAND_KIND.OVERDUE] = overdue, ITEM.LENGTH

-- Updates one dependent of the finished task `awaited`.
local function settle_one(entry, id, awaited, completed)
  local state = tasks[id]
  if not state or state[STATUS] ~= SCHEDULED or not is_waiting(state) then return end
  local options, waits = options_of(state), {}
  if not completed and options[OPTION.CANCEL_ON_FAILURE] == 1 then return cancel_dependent(entry, id, awaited) end
  local is_wide = #options[OPTION.WAITS] > LIMIT.EXACT_WAITS
  if is_wide then
    load(options[OPTION.WAITS])
    remove_from_wait_indexes(id, options)
  end
  for _, other in ipairs(options[OPTION.WAITS]) do
    local dependency = tasks[other]
    local is_resolved = is_wide
      and (
        not dependency
        or dependency[STATUS] == COMPLETED
        or (options[OPTION.CANCEL_ON_FAILURE] == 0 and is_finished(dependency))
      )
    if other ~= awaited and not is_resolved then waits[#waits + 1] = other end
  end
  options[OPTION.WAITS] = waits
  if is_wide then add_to_wait_indexes(id, state, options) end
  set_options(state, options)
  if #waits == 0 then
    make_ready(entry, id)
  else
    touch(entry, id)
  end
end

-- Records that no task waits for this one any more.
local function mark_settled(entry, id)
  redis.call("ZREM", KEY.SETTLING, id)
  local state = load_task(id)
  if not state or not is_finished(state) then return end
  local options = options_of(state)
  options[OPTION.AWAITED] = 0
  set_options(state, options)
  touch(entry, id)
end

-- The children that a parent holds are consecutive in its index, and are released in that order.
local function release_children(entry, remaining)
  while true do
    local member, from = unpack(redis.call("ZRANGE", KEY.RELEASING, 0, 0, "WITHSCORES"))
    if not member then return end
    local parent, sequence = string.match(member, "^(.*) (%d+)$")
    if remaining == 0 then return report(entry, OUTCOME.SETTLING, parent) end
    local ids = redis.call("ZRANGEBYSCORE", KEY.CHILDREN_OF .. parent, from, "+inf", "LIMIT", 0, remaining + 1)
    load(ids)
    redis.call("ZREM", KEY.RELEASING, member)
    for _, id in ipairs(ids) do
      local family = family_of(tasks[id])
      if family[FAMILY.PARENT_SEQUENCE] ~= sequence then break end
      if remaining == 0 then
        redis.call("ZADD", KEY.RELEASING, tasks[id][SEQUENCE], member)
        break
      end
      family[FAMILY.HELD_BY_PARENT], remaining = 0, remaining - 1
      set_family(tasks[id], family)
      touch(entry, id)
      if family[FAMILY.CHILD_TOTAL] > 0 and family[FAMILY.TREE] and family[FAMILY.TREE][TREE.IS_BRANCH] == 1 then
        children.release_unless_held(entry, id)
      end
    end
  end
end

-- A task with more than LIMIT.EXACT_WAITS dependencies costs one unit of the limit per this many dependencies.
local WAITS_PER_UNIT = 10

-- Settle: updates the dependents of finished tasks, up to a limit. A task with no dependencies left becomes
-- ready. A task whose dependency failed is cancelled unless it runs regardless, and this cascades to its own
-- dependents. Also updates branches and releases children, each up to the same limit. Reports whether there is
-- more to do. First, it ends the sweeps that the leader has finished.
local function settle(entry, command)
  local remaining = command[SETTLE.LIMIT]
  for _, id in ipairs(command[SETTLE.SWEPT_IDS]) do
    local requested_at = load_task(id) and options_of(tasks[id])[OPTION.SWEEP] or 0
    if requested_at > 0 and requested_at <= command[SETTLE.SWEPT_AT] then children.end_sweep(entry, id) end
  end
  flush()
  descendants.settle(entry, remaining)
  release_children(entry, remaining)
  while remaining > 0 do
    flush() -- include the waits and cancellations so far
    local head = redis.call("ZRANGE", KEY.SETTLING, 0, 0, "WITHSCORES")
    if #head == 0 then return end
    local awaited, completed = head[1], head[2] == "1"
    local has_wide = not completed and redis.call("EXISTS", KEY.DEPENDENTS .. awaited .. ON_FAILURE) == 1
    local key = KEY.DEPENDENTS .. awaited .. (has_wide and ON_FAILURE or "")
    local processed, cost = {}, 0
    for i, id in ipairs(redis.call("ZRANGE", key, 0, remaining - 1)) do
      if cost >= remaining then break end
      local count = load_task(id) and #options_of(tasks[id])[OPTION.WAITS] or 0
      processed[i], cost = id, cost + (count > LIMIT.EXACT_WAITS and math.floor(count / WAITS_PER_UNIT) or 1)
      settle_one(entry, id, awaited, completed)
    end
    call_in_chunks("ZREM", key, processed)
    if cost < remaining and not has_wide then mark_settled(entry, awaited) end
    remaining = remaining - math.max(1, cost)
  end
  local rest = redis.call("ZRANGE", KEY.SETTLING, 0, 0)
  if #rest > 0 then report(entry, OUTCOME.SETTLING, rest[1]) end
end

transitions[COMMAND_KIND.SETTLE] = settle
