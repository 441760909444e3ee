-- Reads variables; see variable-commands.lua.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  approximate limit of the response, in bytes
-- ARGV[2…] for each selector: stored key or prefix, the key to start after or "", limit or -1 for one key
-- Returns  for each selector that fits: {count, the last key if there are more or "", page}
--- @uses keys.lua: KEY
--- @uses variable-pages.lua: bytes_left, count_with, keys_with, read_variables

bytes_left = tonumber(ARGV[1])
local pages = {}
for at = 2, #ARGV, 3 do
  if bytes_left <= 0 then break end
  local key, after, limit = ARGV[at], ARGV[at + 1], tonumber(ARGV[at + 2])
  local is_prefix = limit >= 0
  local list, last_key =
    read_variables(is_prefix and keys_with(key, after, limit) or { key }, is_prefix and limit or 1, true)
  pages[#pages + 1] = { is_prefix and count_with(KEY.VARIABLES, key) or 0, last_key, list }
end
return pages
