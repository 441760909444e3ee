-- The commands that clients request: Cancel, Retry and Drop, and Operate, which makes them idempotent.

-- Cancel: a task that has not ended is cancelled. Reports for each: id, status that it had (0: no
-- such task). Returns the ids of those that were cancelled.
-- command: kind, items (id)
local function cancel(entry, command)
  local changed = {}
  for _, id in ipairs(command[2]) do
    local state = tasks[id]
    local status = state and state[STATUS] or 0
    if status == SCHEDULED or status == PENDING or status == RUNNING then
      if status == RUNNING then record_attempt(state, entry[2], ATTEMPT_CANCELLED, "", entry[1]) end
      state[STATUS], state[FINISHED_AT] = CANCELLED, entry[2]
      change(entry, id)
      ended(entry, id, state)
      changed[#changed + 1] = id
    end
    report(entry, OUTCOME.CANCELLED, { id, status })
  end
  return changed
end

transitions[5], strides[5] = cancel, 1

-- Retry: a dead or cancelled task is pending again at its old place, as if never attempted; its
-- deadline is lifted, and it waits for no other task. One whose unique key another one holds that has
-- not ended is left alone. Reports for each: id, status that it had (0: no such task), state that it
-- has now or "". Returns the ids of those that are pending.
-- command: kind, items (id), whether cancelled ones are left alone
local function lift_options(id, state)
  local options = options_of(state)
  unlist_options(id, options)
  redis.call("ZREM", SETTLING, id) -- whoever waits for it still, waits for its next end
  options[DEADLINE], options[WAITS] = 0, {}
  set_options(state, options)
  local key = options[UNIQUE_KEY]
  if key ~= "" then redis.call("SET", UNIQUE .. key, id) end
end

local function retry(entry, command)
  local changed = {}
  for _, id in ipairs(command[2]) do
    local state, now = tasks[id], ""
    local status = state and state[STATUS] or 0
    local is_ended = status == DEAD or (status == CANCELLED and not command[3])
    if is_ended and not (state[OPTIONS] ~= "" and holder_of(options_of(state)[UNIQUE_KEY])) then
      if state[OPTIONS] ~= "" then lift_options(id, state) end
      state[STATUS], state[ATTEMPTS], state[ERROR] = PENDING, 0, ""
      state[LOSSES], state[LAPSES] = 0, 0
      state[RUN_AT], state[FINISHED_AT] = entry[2], 0
      change(entry, id)
      now = pack_state(state)
      changed[#changed + 1] = id
    end
    report(entry, OUTCOME.RETRIED, { id, status, now })
  end
  return changed
end

transitions[6], strides[6] = retry, 1

-- Drop: removes dead tasks. Tasks in another state are left alone, and so are those of which others that
-- wait for them do not know yet that they are dead: a snapshot tells them by the task itself. Returns
-- the ids of those that are gone.
-- command: kind, items (id)
local function drop(_, command)
  local dead, seen = {}, {}
  for _, id in ipairs(command[2]) do
    local state = tasks[id]
    if state and state[STATUS] == DEAD and not is_awaited(state) and not seen[id] then
      seen[id] = true
      dead[#dead + 1] = id
    end
  end
  if #dead > 0 then remove_tasks(dead) end
  return dead
end

transitions[30], strides[30] = drop, 1

-- Operate: a call of a client. It takes effect where no entry before had this operation, and where it has
-- not expired; what it did is kept until its expiry, so that a call that comes again is told the same.
-- One that is known stays known until the later expiry. operation-table.ts says the same for the nodes.
-- command: kind, items (id), kind of the command, key of the operation, expiry, what else the command has
-- Keeps: {{id that was changed, …}, status that the first task had (0: no such task), state that it has
--        now where it is the only one and was changed, or "", task that holds its unique key, or ""}
local function answer_of(ids, changed, status)
  local id = ids[1]
  local state = #ids == 1 and tasks[id]
  if not state then return { changed, status, "", "" } end
  if #changed > 0 then return { changed, status, pack_state(state), "" } end
  local key = state[OPTIONS] ~= "" and options_of(state)[UNIQUE_KEY] or ""
  return { changed, status, "", holder_of(key) or "" }
end

local function operate(entry, command)
  local ids, key, expires, at_ms = command[2], command[4], command[5], entry[2]
  local held = redis.call("GET", IDEMPOTENT .. key)
  if held then
    local until_ms, answer = cmsgpack.unpack(held)
    if until_ms > at_ms then
      if expires > until_ms then keep_key(key, answer, at_ms, expires) end
      return
    end
  end
  if expires <= at_ms then return end
  local first = ids[1] and tasks[ids[1]]
  local status = first and first[STATUS] or 0
  local changed = transitions[command[3]](entry, { command[3], ids, command[6] })
  keep_key(key, cmsgpack.pack(answer_of(ids, changed, status)), at_ms, expires)
end

transitions[60], strides[60] = operate, 1
