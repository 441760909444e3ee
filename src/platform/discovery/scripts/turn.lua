-- Acquires or extends the startup lock for a node ID, unless another process holds it. The lock expires, so a
-- crash does not block other processes for long.
--
-- KEYS[1] lock key
-- ARGV[1] caller identity, stable across restarts
-- ARGV[2] TTL in milliseconds, or 0 to release
--
-- Returns the holder, or "" if the lock was released.
local turn = KEYS[1]
local starter, life = ARGV[1], tonumber(ARGV[2])

local holder = get_leased(turn)
if holder and holder ~= starter then return holder end
allow_oom()
if life > 0 then
  set_leased(turn, starter, life)
  return starter
end
delete_leased(turn)
return ''
