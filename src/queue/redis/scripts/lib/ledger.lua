-- Records what Redis should hold, so that a loss can be told from something that never existed. ALL lists the task
-- records and IDEMPOTENT_UNTIL the kept keys. LEDGER has the size of every other key that key-kinds.ts guards.
--
-- This file wraps `redis.call`, so no script maintains or consults the ledger itself:
-- - A write changes a collection's recorded size by what it adds or removes, so later writes never hide a loss.
-- - Every other command is a read, and ends the script if its reply may lack something that was lost. The check cannot
--   wait for the end of the script, because the events that it has appended by then would outlive the rebuild.
-- scrub.lua finds the losses that nothing reads.
--
-- The ledger is valid only if the applied position says so; see applied.lua.
--- @uses keys.lua: KEY, PREFIX
--- @defines IS_COMPLETE, ledger

-- A member of LEDGER. Its score is 1 if every key is listed, and 0 while old-redis.lua is adding them.
local IS_COMPLETE = "complete"
-- A script that inspects or repairs damage clears `guards_reads`. `unchecked` skips the wrapper, for a key that
-- has no guard or a read that affects no result.
local ledger = { guards_reads = true, unchecked = redis.call }
local redis = setmetatable({}, { __index = redis })
do
  local call, match, name_start = ledger.unchecked, string.match, #PREFIX + 1
  -- See key-macros.ts.
  local measures = KEY_MEASURES
  local lists = KEY_LISTS

  -- Returns nil for a key that the ledger does not cover, and -1 for one of the wrong type.
  function ledger.size_of(key)
    local measure = measures[match(key, "^[^:]*:?", name_start)]
    return measure and (tonumber(redis.pcall(measure, key)) or -1)
  end

  -- Lists a key with its current size, unless it is listed.
  function ledger.adopt(key)
    local size = ledger.size_of(key)
    if size and size > 0 then call("ZADD", KEY.LEDGER, "NX", size, key) end
  end

  -- Records the changes in size. apply.lua calls it once at the end, because many changes of a batch cancel out.
  local changes, changed_keys = {}, {}
  local lengths = {} -- of the strings that were set
  function ledger.write()
    local members = {}
    for key, length in pairs(lengths) do
      members[#members + 1], members[#members + 2] = string.format("%d", length), key
    end
    for first = 1, #members, MAX_ARGS do
      call("ZADD", KEY.LEDGER, unpack(members, first, math.min(first + MAX_ARGS - 1, #members)))
    end
    lengths = {}
    for n = 1, #changed_keys do
      local key = changed_keys[n]
      local change = changes[key] or 0
      changes[key], changed_keys[n] = nil, nil
      -- Redis would format a number as a float, which is slower.
      local size = change == 0 or call("ZADD", KEY.LEDGER, "XX", "INCR", string.format("%d", change), key)
      if not size then
        ledger.adopt(key)
      elseif size == "0" then
        call("ZREM", KEY.LEDGER, key)
      end
    end
  end

  function ledger.reset(is_complete)
    call("UNLINK", KEY.LEDGER)
    call("ZADD", KEY.LEDGER, is_complete and 1 or 0, IS_COMPLETE)
  end

  -- Whether the last writer maintained the ledger. Ends the script if the data is being rebuilt.
  local is_valid
  function ledger.is_valid()
    if is_valid ~= nil then return is_valid end
    ledger.position = call("GET", KEY.APPLIED)
    is_valid = match(ledger.position or "", "^[1-9]%d* %S+ %S+ %S+ 00%d+$") ~= nil
    if not is_valid and (match(ledger.position or "", "^%-") or call("EXISTS", KEY.RESTORING) == 1) then
      error("REBUILDING<>")
    end
    return is_valid
  end

  -- Call it before entries are applied.
  local is_applying = false
  function ledger.open(is_new)
    is_applying, is_valid = true, true
    if is_new then ledger.reset(true) end
  end

  -- Marks Redis as partially updated (see applied.lua), which stops snapshots and makes the leader rebuild it.
  function ledger.mark_damaged()
    local index, rest = match(call("GET", KEY.APPLIED) or "", "^(%d+) %S+ %S+(.*)$")
    call("UNLINK", KEY.DUMP) -- as the first write, it also lifts the memory limit
    if index then call("SET", KEY.APPLIED, "-1 0 " .. index .. rest) end
  end

  -- Ends the script. errors.ts recognizes the message.
  function ledger.fail(key)
    ledger.mark_damaged()
    error("DAMAGED<" .. string.gsub(string.sub(key, name_start), "%c", "/") .. ">")
  end

  -- Nothing is lost while a script runs, so each key is checked once.
  local is_checked = {}
  local function check(key)
    is_checked[key] = true
    local stem = match(key, "^[^:]*:?", name_start)
    local list = lists[stem]
    if not (list or measures[stem]) or not (is_valid or ledger.is_valid()) then return end
    if list then
      local is_listed = call("ZSCORE", list, string.sub(key, name_start + #stem))
      if is_listed and (tonumber(redis.pcall("STRLEN", key)) or 0) == 0 then ledger.fail(key) end
      if not is_checked[list] then check(list) end
      return
    end
    local size = measures[stem] and call("ZSCORE", KEY.LEDGER, key)
    if size then
      if size + (changes[key] or 0) ~= redis.pcall(measures[stem], key) then ledger.fail(key) end
    elseif not is_checked[IS_COMPLETE] then
      is_checked[IS_COMPLETE] = call("ZSCORE", KEY.LEDGER, IS_COMPLETE) or ledger.fail(KEY.LEDGER)
    end
  end

  -- Checks the keys whose members are in `set`. Most are new, which one command can rule out.
  local function check_listed(set, members, key_prefix)
    local scores = call("ZMSCORE", set, unpack(members))
    for i = 1, #members do
      if scores[i] ~= false then check(key_prefix .. members[i]) end
    end
  end

  -- Checks the keys that have no value.
  local function check_each(keys, values)
    local ids, measured, find, sub, id_start = {}, {}, string.find, string.sub, #KEY.STATE + 1
    for i = 1, #keys do
      local key, value = keys[i], values and values[i]
      if (not value or value == "") and not is_checked[key] then
        if find(key, KEY.STATE, 1, true) == 1 then
          ids[#ids + 1] = sub(key, id_start)
        elseif is_checked[IS_COMPLETE] and #keys > 2 and measures[match(key, "^[^:]*:?", name_start)] then
          measured[#measured + 1] = key
        else
          check(key)
        end
      end
    end
    if #measured > 0 then check_listed(KEY.LEDGER, measured, "") end
    if #ids == 0 then return end
    if not is_checked[KEY.ALL] then check(KEY.ALL) end
    check_listed(KEY.ALL, ids, KEY.STATE)
  end

  -- The keys have the same kind every `stride` positions.
  function ledger.forget(keys, stride)
    local listed, count = {}, 0
    for first = 1, stride do
      for i = first, measures[match(keys[first], "^[^:]*:?", name_start)] and #keys or 0, stride do
        local key = keys[i]
        listed[count + 1], count = key, count + 1
        if changes[key] then changes[key] = nil end
        if lengths[key] then lengths[key] = nil end
      end
    end
    if count > 0 then call("ZREM", KEY.LEDGER, unpack(listed)) end
  end

  local effects = {
    ["ZADD"] = "add",
    ["HSET"] = "add",
    ["ZREM"] = "remove",
    ["HDEL"] = "remove",
    ["ZINCRBY"] = "increment",
    ["SET"] = "set",
    ["DEL"] = "delete",
    ["UNLINK"] = "delete",
    -- What these find is true even if the key has lost other parts.
    ["GET"] = "look up",
    ["HGET"] = "look up",
    ["ZSCORE"] = "look up",
    ["STRLEN"] = "look up",
    ["MGET"] = "read each",
    ["EXISTS"] = "read each",
    ["MSET"] = "none", -- only for task records
    ["TIME"] = "none",
  }

  function redis.call(command, ...)
    local reply, effect, key, value = call(command, ...), effects[command], ...
    if not effect or effect == "look up" then
      local is_found = effect and reply and reply ~= "" and reply ~= 0
      if not is_found and not is_checked[key] and ledger.guards_reads then check(key) end
    elseif effect == "read each" then
      local is_found = reply == select("#", ...)
      if not is_found and ledger.guards_reads then check_each({ ... }, command == "MGET" and reply) end
    elseif effect == "delete" then
      ledger.forget({ ... }, select("#", ...))
    elseif effect ~= "none" and reply ~= 0 and measures[match(key, "^[^:]*:?", name_start)] then
      if effect == "set" then
        lengths[key], is_checked[key] = #value, true
      elseif effect ~= "increment" or tonumber(reply) == value then -- a counter is removed at zero, so this one is new
        local change = effect == "add" and reply or effect == "remove" and -reply or 1
        if not changes[key] then changed_keys[#changed_keys + 1] = key end
        changes[key] = (changes[key] or 0) + change
      end
      if not is_applying then ledger.write() end
    end
    return reply
  end
end
