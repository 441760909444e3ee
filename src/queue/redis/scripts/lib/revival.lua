-- Makes finished tasks runnable again, for retries and transactions.
--- @uses before-images.lua: save_data_image
--- @uses dependencies.lua: mark_awaited
--- @uses dump-record.lua: dump
--- @uses edits.lua: edits
--- @uses family.lua: children, parentage, rollbacks
--- @uses holders.lua: unique_key_holder
--- @uses keys.lua: KEY
--- @uses listed-keys.lua: listed_keys
--- @uses options.lua: family_of, options_of, remove_from_wait_indexes, rollback_phase, set_family, set_options
--- @uses options.lua: has_own_indexes, is_dead_head, set_option, shared_options
--- @uses state.lua: queue_of
--- @uses stored-progress.lua: forget_progress
--- @defines key_conflict, key_holder, revive

-- Clears a retried task's deadline and waits, and reacquires its unique or debounce key.
local function reset_options(id, state)
  local options = options_of(state)
  remove_from_wait_indexes(id, options)
  redis.call("ZREM", KEY.SETTLING, id) -- remaining dependents now wait for it to finish again
  options[OPTION.DEADLINE], options[OPTION.WAITS] = 0, {}
  set_options(state, options)
  local key = options[OPTION.UNIQUE_KEY]
  if key ~= "" then redis.call("SET", KEY.UNIQUE .. key, id) end
  if options[OPTION.DEBOUNCE] then
    redis.call("ZADD", KEY.DEBOUNCING .. options[OPTION.DEBOUNCE][DEBOUNCE.KEY], state[SEQUENCE], id)
  end
end

-- The unfinished task that has this task's unique or debounce key, if any.
local function key_holder(state)
  local listed_key = listed_keys.key_of(state)
  if listed_key then return unique_key_holder("\3" .. queue_of(state[LANE]) .. "\3" .. listed_key) end
  if state[OPTIONS] == "" then return nil end
  local options = shared_options[state[OPTIONS]]
  if options[OPTION.DEBOUNCE] then return edits.newest_of(options[OPTION.DEBOUNCE][DEBOUNCE.KEY]) end
  return unique_key_holder(options[OPTION.UNIQUE_KEY])
end

local function rejoin_family(entry, id, state)
  local family = family_of(state)
  if not family then return end
  if state.listing then parentage.reopen(entry, id) end
  if rollback_phase(state) ~= ROLLBACK_PHASE.ACTIVE then
    family[FAMILY.CANCELLED_BY], family[FAMILY.BY_ANCESTOR] = 0, 0
  end
  set_family(state, family)
  children.count(entry, id, family, state[STATUS], -1)
  children.request_sweep(entry, id)
  -- Dependents that were retried first are already waiting for it.
  if family[FAMILY.UNFINISHED_DEPENDENTS] > 0 then mark_awaited(entry, id) end
end

-- The REJECTION that keeps a finished task from running again, if any. Outdated data does not prevent a rollback from
-- continuing, but a retry from a step (`is_rewound`) may abandon the rollback.
local function key_conflict(state, is_rewound)
  local debounce = shared_options[state[OPTIONS]][OPTION.DEBOUNCE]
  local is_outdated = debounce and debounce[DEBOUNCE.DATA_AGE] == DATA_AGE.OUTDATED
  if is_outdated and (is_rewound or rollback_phase(state) ~= ROLLBACK_PHASE.ACTIVE) then
    return REJECTION.OUTDATED_DATA
  end
  if key_holder(state) then return debounce and REJECTION.DEBOUNCE_KEY_HELD or REJECTION.UNIQUE_KEY_HELD end
end

-- Makes a finished task pending, with no attempts and no deadline. It must have no key conflict.
local function revive(entry, id, state)
  if state[STATUS] == COMPLETED and dump then save_data_image(id, state, true) end
  if state[RESULT] == STORED_SEPARATELY then redis.call("DEL", KEY.RESULT_OF .. id) end
  if has_own_indexes(shared_options[state[OPTIONS]]) then reset_options(id, state) end
  if is_dead_head(state) then set_option(state, OPTION.DEAD_HEAD, DEAD_HEAD.RELEASED) end
  rejoin_family(entry, id, state)
  forget_progress(id, state[FENCE])
  state[STATUS], state[ATTEMPTS], state[ERROR], state[RESULT] = PENDING, 0, "", ""
  state[LOSSES], state[LAPSES], state[RUN_AT], state[FINISHED_AT] = 0, 0, entry[ENTRY.AT_MS], 0
  if rollback_phase(state) == ROLLBACK_PHASE.FINISHED then rollbacks.declare(entry, id, true) end
end
