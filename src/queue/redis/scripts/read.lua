-- Runs plain reads, so that ledger.lua checks them.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV     for each command, the number of its words and then the words
-- Returns  {applied position or nil, reply, …}
--- @include "keys.lua"
--- @uses ledger.lua: ledger

ledger.is_valid()
local replies, at, last = { ledger.position }, 1, #ARGV
while at < last do
  local stop = at + ARGV[at]
  replies[#replies + 1] = redis.call(unpack(ARGV, at + 1, stop))
  at = stop + 1
end
return replies
