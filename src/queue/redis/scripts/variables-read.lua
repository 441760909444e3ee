-- Reads variables; see variable-commands.lua.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  approximate limit of the response, in bytes
-- ARGV[2…] for each selector: stored key or prefix, the key to start after or "", limit or -1 for one key
-- Returns  for each selector that fits: {count, the last key if there are more or "", key, stored value, …}
--- @include "listing.lua"

local bytes_left, pages = tonumber(ARGV[1]), {}
for at = 2, #ARGV, 3 do
  if bytes_left <= 0 then break end
  local key, after, limit = ARGV[at], ARGV[at + 1], tonumber(ARGV[at + 2])
  local keys, page = { key }, { 0, "" }
  if limit >= 0 then
    local from, to = "[" .. key, "(" .. key .. "\255"
    page[1] = listings.count_before(VARIABLES, key .. "\255") - listings.count_before(VARIABLES, key)
    keys = limit == 0 and {}
      or redis.call("ZRANGEBYLEX", VARIABLES, after == "" and from or "(" .. after, to, "LIMIT", 0, limit + 1)
  end
  for i, variable_key in ipairs(keys) do
    if i > 1 and (i > limit or bytes_left <= 0) then
      page[2] = keys[i - 1]
      break
    end
    local stored = redis.call("GET", IDEMPOTENT .. variable_key)
    if stored then
      page[#page + 1] = variable_key
      page[#page + 1] = stored
      bytes_left = bytes_left - #variable_key - #stored
    end
  end
  pages[#pages + 1] = page
end
return pages
