-- Appends lines to task logs and trims each log to its newest lines. A log is a stream. A line's ID consists of
-- its byte offset, from 1, in everything ever written to the log, and its length. A log is removed with its
-- task, and lines for a missing task are dropped.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  how many lines to keep, or "" for the default limits
-- ARGV[2:] id, fence of its newest attempt, count, that many lines, and so on
-- Returns  the length of the last log that was written, if any
--- @uses ahead.lua: is_fence_unapplied
--- @uses keys.lua: KEY

local MAX_LINES, MAX_BYTES = 1000, 65536
local keep = ARGV[1]
local at, key = 2, nil
while at < #ARGV do
  local id, count = ARGV[at], tonumber(ARGV[at + 2])
  local is_running = is_fence_unapplied(ARGV[at + 1]) or redis.call("ZSCORE", KEY.RUNNING, id)
  if is_running or redis.call("EXISTS", KEY.STATE .. id) == 1 then
    key = KEY.LOG .. id
    local last = redis.call("XREVRANGE", key, "+", "-", "COUNT", 1)[1]
    local offset, newest_offset = 1, 1
    if last then
      local start, length = string.match(last[1], "^(%d+)-(%d+)$")
      offset, newest_offset = start + length, tonumber(start)
    end
    -- A full Redis accepts the first MAX_BYTES of a running task's log.
    if is_running and offset < MAX_BYTES then
      --- @include "allow-oom.lua"
    end
    for n = at + 3, at + 2 + count do
      redis.call("XADD", key, string.format("%.0f-%d", offset, #ARGV[n]), "line", ARGV[n])
      offset, newest_offset = offset + #ARGV[n], offset
    end
    -- An empty stream would reject the ID of the next line, so the newest line stays even if it is too large.
    if keep == "" then
      redis.call("XTRIM", key, "MINID", string.format("%.0f", math.max(1, math.min(newest_offset, offset - MAX_BYTES))))
      redis.call("XTRIM", key, "MAXLEN", MAX_LINES)
    elseif keep == "0" then
      redis.call("DEL", key)
    else
      redis.call("XTRIM", key, "MAXLEN", keep)
    end
  end
  at = at + 3 + count
end
return key and redis.call("XLEN", key)
