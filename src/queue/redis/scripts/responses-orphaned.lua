-- Finds the stored operation responses that contain a copy of a deleted task. See outcome_of in client-commands.lua.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  cursor, "0" at the start
-- Returns  {next cursor or "0", operation ID, …}
--- @uses keys.lua: KEY

local cursor, members = unpack(redis.call("ZSCAN", KEY.IDEMPOTENT_UNTIL, ARGV[1], "MATCH", "\1*", "COUNT", 1000))
local found = { cursor }
for i = 1, #members, 2 do
  local _, packed = cmsgpack.unpack(redis.call("GET", KEY.IDEMPOTENT .. members[i]))
  --- @unpacks RESPONSE
  local changed_ids, _, state = unpack(cmsgpack.unpack(packed))
  if state ~= "" and redis.call("EXISTS", KEY.STATE .. changed_ids[1]) == 0 then
    found[#found + 1] = string.sub(members[i], 2)
  end
end
return found
