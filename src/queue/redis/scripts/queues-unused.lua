-- Records which queues are in use, and finds those that have not been for a while. The times are outside the log: if
-- they are lost, queues only stay listed for longer. See queue-names.ts.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  current time   ARGV[2] a queue whose last use is before this time is unused
-- ARGV[3]  number of queues to check   ARGV[4…] those queues, followed by the ones that are known to be in use
-- Returns  the checked queues that are unused
--- @include "allow-oom.lua"
--- @uses keys.lua: KEY
--- @uses queue-keys.lua: task_keys_of

local now_ms, before_ms, last_checked = ARGV[1], tonumber(ARGV[2]), 3 + tonumber(ARGV[3])
if redis.call("TYPE", KEY.QUEUES_USED).ok ~= "zset" then redis.call("UNLINK", KEY.QUEUES_USED) end

for i = last_checked + 1, #ARGV do
  redis.call("ZADD", KEY.QUEUES_USED, "XX", now_ms, ARGV[i])
end

local unused = {}
for i = 4, last_checked do
  local queue = ARGV[i]
  if redis.call("ZSCORE", KEY.QUEUES, queue) then
    local used_ms = tonumber(redis.call("ZSCORE", KEY.QUEUES_USED, queue))
    if not used_ms or redis.call("EXISTS", task_keys_of(queue)) > 0 then
      redis.call("ZADD", KEY.QUEUES_USED, now_ms, queue)
    elseif used_ms < before_ms then
      unused[#unused + 1] = queue
    end
  end
end
return unused
