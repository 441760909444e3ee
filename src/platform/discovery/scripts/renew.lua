-- Extends the life of a node's record without writing it again.
--
-- KEYS[1] record of the node   KEYS[2] formation record
-- ARGV[1] life in milliseconds
--
-- Returns {record, formation record}, with nil for one that is missing or was evicted.
local node, life = KEYS[1], ARGV[1]

allow_oom()
if redis.call('PEXPIRE', node, life) == 1 then set_deadline(node, life) end
return redis.call('MGET', node, KEYS[2])
