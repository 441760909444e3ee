-- Appends lines to task logs and trims each log to its newest lines. A log is a stream. A line's ID consists of
-- its byte offset, from 1, in everything ever written to the log, and its length. A log is removed with its
-- task, and lines for a missing task are dropped.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  1 to apply the default limits, 0 if the caller trims the log
-- ARGV[2:] id, fence of its newest attempt, count, that many lines, and so on
--- @uses ahead.lua: is_fence_unapplied
--- @uses keys.lua: KEY

local MAX_LINES, MAX_BYTES = 1000, 65536
local has_default_limits = ARGV[1] == "1"
local at = 2
while at < #ARGV do
  local id, count = ARGV[at], tonumber(ARGV[at + 2])
  if is_fence_unapplied(ARGV[at + 1]) or redis.call("EXISTS", KEY.STATE .. id) == 1 then
    local key = KEY.LOG .. id
    local last = redis.call("XREVRANGE", key, "+", "-", "COUNT", 1)[1]
    local offset, newest_offset = 1, 1
    if last then
      local start, length = string.match(last[1], "^(%d+)-(%d+)$")
      offset, newest_offset = start + length, tonumber(start)
    end
    for n = at + 3, at + 2 + count do
      redis.call("XADD", key, string.format("%.0f-%d", offset, #ARGV[n]), "line", ARGV[n])
      offset, newest_offset = offset + #ARGV[n], offset
    end
    -- An empty stream would reject the ID of the next line, so the newest line stays even if it is too large.
    if has_default_limits then
      redis.call("XTRIM", key, "MINID", string.format("%.0f", math.max(1, math.min(newest_offset, offset - MAX_BYTES))))
      redis.call("XTRIM", key, "MAXLEN", MAX_LINES)
    end
  end
  at = at + 3 + count
end
