-- Values that expire unless they are renewed. This file is prepended to every script of the registry.
--
-- A value is stored twice. Its key has a TTL, so that redis-cli shows only live nodes. A full Redis with a volatile-*
-- policy evicts that key, so there is also a copy without a TTL, whose deadline is in a sorted set.
--
-- The last ARGV is the prefix of the registry's keys; keys.ts builds the same names.
--- @defines allow_oom, delete_leased, get_leased, live_nodes, now_ms, set_deadline, set_leased

local REGISTRY = ARGV[#ARGV]
local INDEX, DEADLINES = REGISTRY .. "index", REGISTRY .. "deadlines"
local NODE, COPY = REGISTRY .. "node:", REGISTRY .. "copy:"

local clock = redis.call("TIME")
local now_ms = clock[1] * 1000 + math.floor(clock[2] / 1000)

local function name_of(key)
  return string.sub(key, #REGISTRY + 1)
end

-- Nodes must be able to start and stay registered when Redis is full. Redis checks maxmemory only
-- until a script's first write, and always accepts DEL.
local function allow_oom()
  redis.pcall("DEL", REGISTRY .. "unused")
end

local function get_leased(key)
  local value = redis.call("GET", key)
  if value then return value end
  local deadline = tonumber(redis.call("ZSCORE", DEADLINES, name_of(key)))
  return deadline ~= nil and deadline > now_ms and redis.call("GET", COPY .. name_of(key))
end

local function set_deadline(key, ttl_ms)
  redis.call("ZADD", DEADLINES, string.format("%d", now_ms + ttl_ms), name_of(key))
end

local function set_leased(key, value, ttl_ms)
  redis.call("SET", key, value, "PX", ttl_ms)
  redis.call("SET", COPY .. name_of(key), value)
  set_deadline(key, ttl_ms)
end

local function delete_copy(name)
  redis.call("DEL", COPY .. name)
  redis.call("ZREM", DEADLINES, name)
end

local function delete_leased(key)
  redis.call("DEL", key)
  delete_copy(name_of(key))
end

-- Returns the IDs of the live nodes and their records by ID. Removes expired entries.
local function live_nodes()
  for _, name in ipairs(redis.call("ZRANGEBYSCORE", DEADLINES, "-inf", string.format("%d", now_ms))) do
    delete_copy(name)
  end
  local candidates = redis.call("SMEMBERS", INDEX)
  for _, name in ipairs(redis.call("ZRANGE", DEADLINES, 0, -1)) do
    candidates[#candidates + 1] = string.match(name, "^node:(.*)$")
  end
  local ids, records = {}, {}
  for _, id in ipairs(candidates) do
    if records[id] == nil then
      records[id] = get_leased(NODE .. id)
      if records[id] then
        ids[#ids + 1] = id
      else
        redis.call("SREM", INDEX, id)
      end
    end
  end
  return ids, records
end
