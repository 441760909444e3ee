-- Gives a process the turn to start under a node's name, or extends it, unless another process has it. It ends by
-- itself when it is not extended: what a crash left keeps nobody out for long.
--
-- KEYS[1] turn of the name
-- ARGV[1] who asks: the same after a restart   ARGV[2] life in milliseconds, 0 to give it back
--
-- Returns who has it; "" where nobody has any more.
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
