-- Lets the rest of the script write when Redis is over maxmemory. Redis checks the limit only until a
-- script's first write, and always accepts DEL. (The allow-oom script flag would need Redis 7.)
-- The leader enforces the limit by rejecting submissions instead: see leader/redis-pipeline/memory-monitor.ts.
redis.pcall("DEL", KEYS[1]) -- the bare prefix is never a key
