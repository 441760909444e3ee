-- Moves the applied index across the indexes that a recovery skipped. It deletes the events, which may
-- describe changes that were lost. A watcher that resumes from before the gap is notified that they were deleted.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  expected applied index   ARGV[2] new applied index   ARGV[3] its term
-- ARGV[4]  identity of the mesh, "-" for none
-- Returns  error "RESTOREINTERRUPTED …" if Redis is at another index; the errors of position.open
--- @include "allow-oom.lua"
--- @uses applied.lua: position
--- @uses keys.lua: KEY

local rejection = position.open(ARGV[4])
if rejection then return rejection end
if position.index ~= ARGV[1] or redis.call("EXISTS", KEY.RESTORING) == 1 then
  return redis.error_reply("RESTOREINTERRUPTED Redis has applied entry " .. position.index)
end
redis.call("UNLINK", KEY.EVENTS)
redis.call("SET", KEY.BACKLOG_APPLIED, ARGV[2])
position.write(ARGV[2], ARGV[3], "-")
redis.call("PUBLISH", KEY.APPLIED, ARGV[2])
