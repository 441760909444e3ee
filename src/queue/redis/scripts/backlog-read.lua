-- Reads pending tasks of one line: the next tasks of the given keys, then the first task of each scanned key.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  line   ARGV[2] key to scan after   ARGV[3] number of keys to scan
-- ARGV[4]  "1" to omit a scanned task unless it is the head of its key
-- ARGV[5…] key, first sequence, limit, and so on
-- Returns  in MessagePack, for each key: {key, 1 if it has more tasks, {state, …}}
--- @include "backlog-seek.lua"
local line, pages = ARGV[1], {}

for i = 5, #ARGV, 3 do
  local name, limit = line .. "\0" .. ARGV[i], tonumber(ARGV[i + 2])
  local members, keys = seek(BACKLOG, name, place_of(ARGV[i + 1]), limit + 1), {}
  for n = 1, math.min(limit, #members) do keys[n] = STATE .. id_in(members[n], name) end
  pages[#pages + 1] = { ARGV[i], #members > limit and 1 or 0, #keys > 0 and redis.call("MGET", unpack(keys)) or {} }
end

local queue, key = string.match(line, ":([^\1]*)"), ARGV[2]
for _ = 1, tonumber(ARGV[3]) do
  local first, second = unpack(seek(BACKLOG, line, key .. "\1", "2"))
  if not first then break end
  key = string.match(first, "^%Z*", #line + 2)
  local id = id_in(first, line .. "\0" .. key)
  local has_more = second and string.match(second, "^%Z*", #line + 2) == key
  local is_blocked = ARGV[4] == "1" and head_of(queue, key) ~= id
  pages[#pages + 1] = { key, has_more and 1 or 0, is_blocked and {} or { redis.call("GET", STATE .. id) } }
end
return cmsgpack.pack(pages)
