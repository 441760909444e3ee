-- Keys that are kept until their window expires. An idempotency key maps to the task submitted with it, and an
-- operation's key to what the operation changed.
--- @uses before-images.lua: save_key_image
--- @uses dump-record.lua: dump
--- @uses keys.lua: KEY
--- @uses variable-index.lua: index_variable
--- @defines MAX_REPORTED_REVISIONS, RESEND_PREFIX, delete_key, remove_expired_keys
--- @defines revision_of_entry, store_key, task_of_key, variable_of

-- These keys recognize a resent submission that has no task: it was merged into another, or its task was removed.
local RESEND_PREFIX = "\2"

local function task_of_key(key, at_ms)
  local stored = redis.call("GET", KEY.IDEMPOTENT .. key)
  if stored then
    local until_ms, id = cmsgpack.unpack(stored)
    return until_ms > at_ms and id
  end
end

-- A variable is stored like a key, so it expires and is snapshotted likewise. Its value is a VARIABLE record.
-- Returns the variable and its expiry, or nil.
local function variable_of(key, at_ms)
  local stored = redis.call("GET", KEY.IDEMPOTENT .. key)
  if not stored then return nil end
  local until_ms, variable = cmsgpack.unpack(stored)
  if until_ms <= at_ms then return nil end
  return variable, until_ms
end

-- The transactions of an entry share a revision until one of them reports it. WriteVariables uses lower ones.
local FIRST_REVISION, MAX_REPORTED_REVISIONS = 2048, 14335
local function revision_of_entry(entry)
  return entry[ENTRY.INDEX] * LIMIT.TASKS_PER_ENTRY + FIRST_REVISION + (entry.reported_revisions or 0)
end

local function delete_key(key)
  if dump then save_key_image(key) end
  index_variable(key, nil)
  redis.call("DEL", KEY.IDEMPOTENT .. key)
  redis.call("ZREM", KEY.IDEMPOTENT_UNTIL, key)
end

-- No key expires until after this time, which saves most calls the search.
local none_expired_at_ms = -1

local function remove_expired_keys(at_ms, limit)
  if at_ms <= none_expired_at_ms then return end
  local expired = redis.call("ZRANGEBYSCORE", KEY.IDEMPOTENT_UNTIL, "-inf", at_ms, "LIMIT", 0, limit)
  if #expired < limit then none_expired_at_ms = at_ms end
  for _, key in ipairs(expired) do
    delete_key(key)
  end
end

-- Storing a key also removes up to two expired keys. This bounds the work, keeps up with new keys, and depends
-- only on the log, not on how entries are batched.
local function store_key(key, id, at_ms, until_ms)
  if dump then save_key_image(key) end
  local value = cmsgpack.pack(until_ms, id)
  index_variable(key, value)
  redis.call("SET", KEY.IDEMPOTENT .. key, value)
  redis.call("ZADD", KEY.IDEMPOTENT_UNTIL, until_ms, key)
  none_expired_at_ms = math.min(none_expired_at_ms, until_ms - 1)
  remove_expired_keys(at_ms, 2)
end
