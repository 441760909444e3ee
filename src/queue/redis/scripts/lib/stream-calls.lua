-- The start of the scripts that serve calls for streams.
-- ARGV[1]  the index that Redis must have applied; otherwise the error is "BEHIND <applied index>"
-- ARGV[2]  the queues that the caller may access, each between spaces; "" for all
--- @uses ledger.lua: ledger
--- @defines applied_index, may_access

ledger.is_valid()
local applied_index = tonumber(string.match(ledger.position or "0", "^%d*")) or 0
if applied_index < tonumber(ARGV[1]) then return redis.error_reply("BEHIND " .. applied_index) end

local function may_access(queue)
  return ARGV[2] == "" or string.find(ARGV[2], " " .. queue .. " ", 1, true) ~= nil
end
