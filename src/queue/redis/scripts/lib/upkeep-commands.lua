-- The commands that the leader proposes on its own: Promote, Expire, Overdue and Settle.

-- Promote: scheduled tasks whose time has come are pending, the earliest first, up to a limit.
-- Reports each.
-- command: kind, limit
local function promote(entry, command)
  flush() -- what this batch scheduled or cancelled so far counts
  local due = redis.call("ZRANGEBYSCORE", DUE, "-inf", entry[2], "LIMIT", 0, command[2])
  load(due)
  for _, id in ipairs(due) do
    local state = tasks[id]
    state[STATUS] = PENDING
    change(entry, id)
    report(entry, OUTCOME.PROMOTED, id)
  end
end

transitions[7] = promote

-- Expire: removes ended tasks that are past what the retention allows, the first to end first, up to
-- a limit over all rules. It looks at no task that stays but at those of which others that wait for
-- them do not know yet that they have ended: a snapshot tells them by the task itself.
-- command: kind, limit, rules (status, ended before, most that are kept),
--          expired idempotency keys to remove, event records to keep (0: all)
local function expire(entry, command)
  if command[4] > 0 then remove_expired_keys(entry[2], command[4]) end
  if command[5] > 0 then redis.call("XTRIM", EVENTS, "MAXLEN", command[5]) end
  flush() -- what this batch ended so far counts
  local left, rules = command[2], command[3]
  for i = 1, #rules, 3 do
    local key = ENDED_INDEX[rules[i]]
    if key and left > 0 then
      local over = redis.call("ZCARD", key) - rules[i + 2]
      local due = redis.call("ZRANGEBYSCORE", key, "-inf", "(" .. rules[i + 1], "LIMIT", 0, left)
      local count = math.min(left, math.max(over, #due))
      if count > 0 then
        local ids = count == #due and due or redis.call("ZRANGE", key, 0, count - 1)
        load(ids)
        local known = {}
        for _, id in ipairs(ids) do
          if not is_awaited(tasks[id]) then known[#known + 1] = id end
        end
        if #known > 0 then remove_tasks(known) end
        left = left - #ids
      end
    end
  end
end

transitions[31] = expire

-- Overdue: tasks whose deadline has passed are dead, whatever they wait for. Those that have ended,
-- or whose deadline was lifted, are left alone; where one is pending, the leader takes it up again.
-- command: kind, items (id), TaskError
local function overdue(entry, command)
  for _, id in ipairs(command[2]) do
    local state = tasks[id]
    local deadline = state and not has_ended(state) and options_of(state)[DEADLINE] or 0
    if deadline > 0 and deadline <= entry[2] then
      if state[STATUS] == RUNNING then
        record_attempt(state, entry[2], ATTEMPT_TIMED_OUT, "deadline exceeded", entry[1])
      end
      state[STATUS], state[FINISHED_AT], state[ERROR] = DEAD, entry[2], command[3]
      change(entry, id)
      ended(entry, id, state)
    elseif state and state[STATUS] == PENDING then
      report(entry, OUTCOME.PROMOTED, id)
    end
  end
end

transitions[32], strides[32] = overdue, 1

-- Settle: goes through the tasks that wait for tasks that have ended, up to a limit; those that wait
-- for nothing any more are ready, those whose dependency failed are cancelled unless they run all the
-- same, and so on with those that wait for them. Reports whether there is more to do.
-- command: kind, limit
local function settle_one(entry, id, awaited, completed)
  local state = tasks[id]
  if not state or state[STATUS] ~= SCHEDULED or not is_waiting(state) then return end
  local options, waits = options_of(state), {}
  for _, other in ipairs(options[WAITS]) do
    if other ~= awaited then waits[#waits + 1] = other end
  end
  if not completed and options[CANCELS] == 1 then return cancel_dependent(entry, id, awaited) end
  options[WAITS] = waits
  set_options(state, options)
  if #waits == 0 then make_ready(entry, id) else touch(entry, id) end
end

-- Nobody waits for the task any more.
local function settled(entry, id)
  redis.call("ZREM", SETTLING, id)
  load({ id })
  local state = tasks[id]
  if not state or not has_ended(state) then return end
  local options = options_of(state)
  options[AWAITED] = 0
  set_options(state, options)
  touch(entry, id)
end

local function settle(entry, command)
  local left = command[2]
  while left > 0 do
    flush() -- what was made to wait, or cancelled, so far counts
    local head = redis.call("ZRANGE", SETTLING, 0, 0, "WITHSCORES")
    if #head == 0 then return end
    local awaited, completed = head[1], head[2] == "1"
    local ids = redis.call("ZRANGE", DEPENDENTS .. awaited, 0, left - 1)
    load(ids)
    for _, id in ipairs(ids) do settle_one(entry, id, awaited, completed) end
    if #ids > 0 then in_chunks("ZREM", DEPENDENTS .. awaited, ids) end
    if #ids < left then settled(entry, awaited) end
    left = left - math.max(1, #ids)
  end
  local rest = redis.call("ZRANGE", SETTLING, 0, 0)
  if #rest > 0 then report(entry, OUTCOME.SETTLING, rest[1]) end
end

transitions[33] = settle
