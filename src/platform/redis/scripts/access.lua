-- Runs every command that taskmesh's scripts and readers use, on scratch keys that it then deletes. A denied
-- command would abort a real script midway. Other errors, such as OOM, do not count as denials. A test checks
-- the list against the scripts.
-- KEYS[1] prefix of the mesh's keys
-- Returns {command, reason for the denial, …}
local prefix = KEYS[1] .. "access:"
local text, list, hash, set = prefix .. "text", prefix .. "list", prefix .. "hash", prefix .. "set"
local sorted, stream, other = prefix .. "sorted", prefix .. "stream", prefix .. "other"
-- The wording of Redis 6.2, 7.0 and 7.2. A command may also be disabled entirely.
local DENIAL_PATTERNS = {
  "noperm",
  "the user executing the script can't",
  "acl failure",
  "unknown redis command",
  "unknown command",
  "undeclared key", -- Dragonfly, unless scripts may access keys that are not in KEYS
}
local denied = {}

local calls = {
  { "TIME" },
  { "TYPE", text },
  { "EXISTS", text },
  { "SET", text, "1" },
  { "GET", text },
  { "GETRANGE", text, 0, 0 },
  { "MSET", text, "1", other, "1" },
  { "MGET", text, other },
  { "PEXPIRE", text, 60000 },
  { "SCAN", "0", "MATCH", text, "COUNT", 1 },
  { "RPUSH", list, "1" },
  { "LRANGE", list, 0, -1 },
  { "LTRIM", list, 0, -1 },
  { "HSET", hash, "field", "1" },
  { "HSETNX", hash, "field", "1" },
  { "HGET", hash, "field" },
  { "HMGET", hash, "field" },
  { "HEXISTS", hash, "field" },
  { "HDEL", hash, "field" },
  { "HINCRBY", hash, "count", 1 },
  { "HLEN", hash },
  { "HSCAN", hash, "0" },
  { "SADD", set, "1" },
  { "SISMEMBER", set, "1" },
  { "SMEMBERS", set },
  { "SREM", set, "1" },
  { "ZADD", sorted, 1, "1" },
  { "ZINCRBY", sorted, 1, "1" },
  { "ZCARD", sorted },
  { "ZSCORE", sorted, "1" },
  { "ZMSCORE", sorted, "1" },
  { "ZRANK", sorted, "1" },
  { "ZRANGE", sorted, 0, -1 },
  { "ZRANGEBYSCORE", sorted, "-inf", "+inf" },
  { "ZREVRANGEBYSCORE", sorted, "+inf", "-inf" },
  { "ZRANGEBYLEX", sorted, "-", "+" },
  { "ZSCAN", sorted, "0" },
  { "ZREM", sorted, "1" },
  { "XADD", stream, "1-1", "field", "1" },
  { "XRANGE", stream, "-", "+" },
  { "XREVRANGE", stream, "+", "-" },
  { "XREAD", "STREAMS", stream, "0" },
  { "XTRIM", stream, "MAXLEN", 0 },
  { "PUBLISH", prefix .. "channel", "1" },
  { "DEL", other },
  { "STRLEN", text },
  { "XLEN", stream },
  { "UNLINK", text, list, hash, set, sorted, stream },
}
for _, call in ipairs(calls) do
  local reply = redis.pcall(unpack(call))
  local message = type(reply) == "table" and reply.err
  for _, pattern in ipairs(message and DENIAL_PATTERNS or {}) do
    if string.find(string.lower(message), pattern, 1, true) then
      denied[#denied + 1], denied[#denied + 2] = call[1], message
      break
    end
  end
end
return denied
