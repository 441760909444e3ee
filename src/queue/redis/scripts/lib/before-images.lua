-- While a dump is in progress, saves the original value of anything unread before a later entry first changes
-- it. This keeps the dump consistent while the mesh runs. A dump reads stage by stage, in sequence order, so
-- what it has already read needs no image.
--- @uses dump-record.lua: STAGE, STAGE_OF, dump, is_dump_changed
--- @uses keys.lua: KEY
--- @uses steps.lua: steps
--- @defines remember_original, save_data_image, save_images, save_key_image

local remember_original, save_images, save_data_image, save_key_image
if dump then
  local originals = {} -- id -> state as stored, of tasks that need an image if they change
  -- Size of an image excluding its text.
  local IMAGE_OVERHEAD = 100
  local REMOVAL_SHARE_DIVISOR = 4
  local MAX_REMOVAL_SHARE_BYTES = 16777216

  -- Compares bytewise, as the set of lanes does. Lua's comparison depends on the server's locale.
  local function is_before(a, b)
    for i = 1, math.min(#a, #b) do
      local x, y = string.byte(a, i), string.byte(b, i)
      if x ~= y then return x < y end
    end
    return #a < #b
  end

  -- Whether the dump has already read past a task in this state.
  local function is_already_read(stage, state)
    if stage ~= dump.stage then return stage < dump.stage end
    if stage == STAGE.PENDING and state[LANE] ~= dump.lane then return is_before(state[LANE], dump.lane) end
    return tonumber(state[SEQUENCE]) <= dump.after
  end

  -- Remembers a loaded task's stored state, in case it changes.
  function remember_original(id, stored, state)
    if state[CHANGED] <= dump.index and not is_already_read(STAGE_OF[state[STATUS]], state) then
      originals[id] = stored
    end
  end

  -- Saves the before-images of the tasks that are being written.
  function save_images(ids)
    local list = { n = 0 }
    for _, id in ipairs(ids) do
      local stored = originals[id]
      if stored then
        originals[id] = nil
        list[list.n + 1], list[list.n + 2], list.n = id, stored, list.n + 2
        dump.bytes = dump.bytes + #id + #stored + IMAGE_OVERHEAD
      end
    end
    if list.n == 0 then return end
    dump.images, is_dump_changed = dump.images + list.n / 2, true
    for first = 1, list.n, MAX_ARGS do
      local last = math.min(first + MAX_ARGS - 1, list.n)
      redis.call("RPUSH", KEY.DUMP_IMAGES, unpack(list, first, last))
    end
  end

  -- Retention can remove more during one dump than the images' size limit allows, so it gets only a share.
  local function fits_removal_share(id)
    local share_bytes = math.min(dump.max_bytes / REMOVAL_SHARE_DIVISOR, MAX_REMOVAL_SHARE_BYTES)
    return dump.bytes + #originals[id] + redis.call("STRLEN", KEY.DATA .. id) <= share_bytes
  end

  -- Saves the data and steps of a task that is being removed, because its image may lack them. A replay needs the
  -- task to remember its ID for resends. Beyond their share, unchanged completed tasks are omitted anyway, since
  -- the log can only remove them. One with variables is always kept, because the dump has those, and a replay
  -- removes them only with their task. So is a listed one, which transactions may have read.
  function save_data_image(id, state, is_kept)
    local may_omit = originals[id] and state[STATUS] == COMPLETED and state[CHANGED] <= dump.index and not is_kept
    if may_omit and not fits_removal_share(id) then originals[id] = nil end
    if tonumber(state[SEQUENCE]) > dump.max_sequence then return end
    if dump.stage > STAGE.IMAGES or (state[CHANGED] <= dump.index and not originals[id]) then return end
    -- Store "" for no data, because a new task with the same ID might have some.
    local data = redis.call("GET", KEY.DATA .. id) or ""
    if redis.call("HSETNX", KEY.DUMP_DATA, id, data) == 1 then
      local exported = steps.export(id, dump.index)
      if exported ~= "" then redis.call("HSET", KEY.DUMP_DATA, "steps:" .. id, exported) end
      -- A transaction may copy the result to a parent before it deletes the task or runs it again.
      local result = state.listing and state[FENCE] <= dump.index and redis.call("GET", KEY.RESULT_OF .. id) or ""
      if result ~= "" then redis.call("HSET", KEY.DUMP_DATA, "result:" .. id, result) end
      redis.call("HINCRBY", KEY.DUMP, "values", 1 + math.min(#exported, 1) + math.min(#result, 1))
      dump.bytes, is_dump_changed = dump.bytes + #data + #exported + #result + IMAGE_OVERHEAD, true
    end
  end

  -- Saves the value of an idempotency key that is about to change.
  function save_key_image(key)
    if dump.stage ~= STAGE.KEYS then return end
    local value = redis.call("GET", KEY.IDEMPOTENT .. key) or ""
    if redis.call("HSETNX", KEY.DUMP_KEYS, key, value) == 1 then
      dump.keys, dump.bytes = dump.keys + 1, dump.bytes + #key + #value + IMAGE_OVERHEAD
      is_dump_changed = true
    end
  end
end
