-- Writes to the statistics history, unless it has changed since the caller read it. See history-store.ts.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  the revision that the caller read
-- ARGV[2…] for each hash: its key after the prefix, a number of fields, and those fields with their values.
--          A hash without fields is deleted, along with its entry in the catalog.
-- Returns  1, or 0 if the revision differs
local catalog = KEYS[1] .. "history"
if (redis.call("HGET", catalog, "revision") or "0") ~= ARGV[1] then return 0 end
local at = 2
while at < #ARGV do
  local key, last = KEYS[1] .. ARGV[at], at + 1 + 2 * tonumber(ARGV[at + 1])
  if last == at + 1 then
    redis.call("UNLINK", key)
    redis.call("HDEL", catalog, ARGV[at])
  end
  for first = at + 2, last, 1000 do
    redis.call("HSET", key, unpack(ARGV, first, math.min(first + 999, last)))
  end
  at = last + 1
end
return 1
