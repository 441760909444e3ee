-- Keys that are kept until their window expires. An idempotency key maps to the task submitted with it, and an
-- operation's key to what the operation changed.
--- @include "working-set.lua"
local function task_of_key(key, at_ms)
  local stored = redis.call("GET", IDEMPOTENT .. key)
  if stored then
    local until_ms, id = cmsgpack.unpack(stored)
    return until_ms > at_ms and id
  end
end

local function delete_key(key)
  if dump then save_key_image(key) end
  redis.call("DEL", IDEMPOTENT .. key)
  redis.call("ZREM", IDEMPOTENT_UNTIL, key)
  if string.sub(key, 1, 1) == VARIABLE_MARK then redis.call("ZREM", VARIABLES, key) end
end

local function remove_expired_keys(at_ms, limit)
  local expired = redis.call("ZRANGEBYSCORE", IDEMPOTENT_UNTIL, "-inf", at_ms, "LIMIT", 0, limit)
  for _, key in ipairs(expired) do delete_key(key) end
end

-- Storing a key also removes up to two expired keys. This bounds the work, keeps up with new keys, and depends
-- only on the log, not on how entries are batched.
local function store_key(key, id, at_ms, until_ms)
  if dump then save_key_image(key) end
  redis.call("SET", IDEMPOTENT .. key, cmsgpack.pack(until_ms, id))
  redis.call("ZADD", IDEMPOTENT_UNTIL, until_ms, key)
  remove_expired_keys(at_ms, 2)
end
