-- Reads pages of variables within the size limit of a response. A page is {stored key, stored value, …}.
--- @uses keys.lua: KEY
--- @uses listing.lua: listings
--- @defines bytes_left, count_with, keys_with, read_variables

local bytes_left -- set by the script

local function count_with(set, prefix)
  return listings.count_before(set, prefix .. "\255") - listings.count_before(set, prefix)
end

-- Up to `limit` keys with a prefix, and one more to show that others follow. `after` is a stored key or "".
local function keys_with(prefix, after, limit)
  if limit == 0 then return {} end
  local from = after == "" and "[" .. prefix or "(" .. after
  return redis.call("ZRANGEBYLEX", KEY.VARIABLES, from, "(" .. prefix .. "\255", "LIMIT", 0, limit + 1)
end

-- Returns the variables that fit, and the last key if others follow.
local function read_variables(keys, limit, is_divisible)
  local list = {}
  for i, key in ipairs(keys) do
    if i > limit or (is_divisible and i > 1 and bytes_left <= 0) then return list, keys[i - 1] end
    local stored = redis.call("GET", KEY.IDEMPOTENT .. key)
    if stored then
      list[#list + 1], list[#list + 2], bytes_left = key, stored, bytes_left - #key - #stored
    end
  end
  return list, ""
end
