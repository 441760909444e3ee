-- Records what Redis should hold, so that a loss can be told from something that never existed. ALL lists the task
-- records and IDEMPOTENT_UNTIL the kept keys. LEDGER has the size of every other key that the log determines.
--
-- This file wraps `redis.call`, so no script maintains the ledger itself. A collection's recorded size changes by what
-- each command adds or removes, so later writes never hide a loss. scrub.lua compares the sizes with the keys.
--
-- Older releases do not maintain the ledger. It is valid only if the applied position says so; see applied.lua.
--- @uses keys.lua: KEY, PREFIX
--- @defines IS_COMPLETE, ledger

-- A member of LEDGER. Its score is 1 if every key is listed, and 0 until scrub.lua has added those of an older release.
local IS_COMPLETE = "complete"
-- A script sets `ledger.guards_reads` to fail if it reads something that is lost.
local ledger = {}
local redis = setmetatable({}, { __index = redis })
do
  local call, match, name_start = redis.call, string.match, #PREFIX + 1
  -- The command that measures a key, by its name through the first colon.
  local measures = {
    ["data:"] = "STRLEN",
    ["result:"] = "STRLEN",
    ["unique:"] = "STRLEN",
    ["steps:"] = "HLEN",
    ["pending:"] = "ZCARD",
    ["counts:"] = "ZCARD",
    ["ended:"] = "ZCARD",
    ["debouncing:"] = "ZCARD",
    ["keyed:"] = "ZCARD",
    ["dependents:"] = "ZCARD",
    ["children:"] = "ZCARD",
    ["adopted:"] = "ZCARD",
    ["key-order"] = "ZCARD",
    ["idempotent-until"] = "ZCARD",
    ["variable-counts"] = "ZCARD",
    ["variable-bytes"] = "ZCARD",
    ["stale-branches"] = "ZCARD",
    all = "ZCARD",
    due = "ZCARD",
    queues = "ZCARD",
    lanes = "ZCARD",
    backlog = "ZCARD",
    scheduled = "ZCARD",
    running = "ZCARD",
    completed = "ZCARD",
    dead = "ZCARD",
    cancelled = "ZCARD",
    held = "ZCARD",
    variables = "ZCARD",
    listed = "ZCARD",
    deadlines = "ZCARD",
    settling = "ZCARD",
    releasing = "ZCARD",
  }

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
  function ledger.write()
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

  function ledger.is_valid()
    return ledger.is_applying or match(call("GET", KEY.APPLIED) or "", "^[1-9]%d* %S+ %S+ %S+ 0%d+$") ~= nil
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

  local function check_miss(key)
    if changes[key] then ledger.write() end
    local kind, name = match(key, "^([^:]*:?)(.*)$", name_start)
    local index = kind == "task:" and KEY.ALL or kind == "idempotent:" and KEY.IDEMPOTENT_UNTIL
    local listed = index and call("ZSCORE", index, name) or measures[kind] and call("ZSCORE", KEY.LEDGER, key)
    if listed and (index or tonumber(listed) ~= ledger.size_of(key)) and ledger.is_valid() then ledger.fail(key) end
  end

  local function forget(keys)
    local listed, count = {}, 0
    for _, key in ipairs(keys) do
      if measures[match(key, "^[^:]*:?", name_start)] then
        listed[count + 1], count, changes[key] = key, count + 1, nil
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
    ["GET"] = "read",
    ["HGET"] = "read",
  }

  function redis.call(command, ...)
    local reply, effect, key, value = call(command, ...), effects[command], ...
    if effect == "read" then
      if not reply and ledger.guards_reads then check_miss(key) end
    elseif effect == "delete" then
      forget({ ... })
    elseif effect and reply ~= 0 and measures[match(key, "^[^:]*:?", name_start)] then
      if effect == "set" then
        call("ZADD", KEY.LEDGER, #value, key)
      elseif effect ~= "increment" or tonumber(reply) == value then -- a counter is removed at zero, so this one is new
        local change = effect == "add" and reply or effect == "remove" and -reply or 1
        if not changes[key] then changed_keys[#changed_keys + 1] = key end
        changes[key] = (changes[key] or 0) + change
        if not ledger.is_applying then ledger.write() end
      end
    end
    return reply
  end
end
