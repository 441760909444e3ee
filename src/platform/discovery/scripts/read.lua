-- The whole registry in one step. Ids whose record has expired leave the index.
--
-- KEYS[1] index of ids   KEYS[2] formation record
-- ARGV[1] prefix of the records' keys (they share the hash tag of KEYS)
--
-- Returns {formation record or "", id, record, id, record, …}.
local index, formation = KEYS[1], KEYS[2]
local prefix = ARGV[1]

local ids = redis.call('SMEMBERS', index)
local names = { formation }
for _, id in ipairs(ids) do names[#names + 1] = prefix .. id end
local found = redis.call('MGET', unpack(names))

local reply = { found[1] or '' }
for at, id in ipairs(ids) do
  local record = found[at + 1]
  if record then
    reply[#reply + 1] = id
    reply[#reply + 1] = record
  else
    redis.call('SREM', index, id)
  end
end
return reply
