-- Acquires or extends the startup lock for a node ID, unless another process holds it. The lock expires, so a
-- crash does not block other processes for long.
--
-- KEYS[1] lock key
-- ARGV[1] caller identity, stable across restarts
-- ARGV[2] TTL in milliseconds, or 0 to release
--
-- Returns the holder, or "" if the lock was released.
--- @uses leases.lua: allow_oom, delete_leased, get_leased, set_leased

local lock_key = KEYS[1]
local caller, ttl_ms = ARGV[1], tonumber(ARGV[2])

local holder = get_leased(lock_key)
if holder and holder ~= caller then return holder end
allow_oom()
if ttl_ms > 0 then
  set_leased(lock_key, caller, ttl_ms)
  return caller
end
delete_leased(lock_key)
return ""
