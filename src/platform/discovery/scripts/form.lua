-- Forms a mesh of nodes without Raft state, or tells why not yet. One atomic decision: of any
-- number of callers one forms, the others read what it formed.
--
-- A registry that was wiped looks like a new one until the living nodes have written themselves
-- into it again; hence the time that must pass since the first call found it.
--
-- KEYS[1] index of ids          KEYS[2] formation record
-- KEYS[3] ids seen with state   KEYS[4] when this registry was first asked
-- ARGV[1] nodes to wait for   ARGV[2] id of the new mesh
-- ARGV[3] milliseconds that must have passed since the first call
-- ARGV[4] id of the caller   ARGV[5] channel   ARGV[6] how many of the members vote
--
-- Returns {"formed", formation record, 1 if the caller was seen with state else 0}
--      or {"waiting", nodes without state} or {"settling", milliseconds left}
--      or {"living", id of a node that has state and will write its formation record}.
local formation, stateful, since = KEYS[2], KEYS[3], KEYS[4]
local expect, mesh, settle = tonumber(ARGV[1]), ARGV[2], tonumber(ARGV[3])
local caller, channel, voters = ARGV[4], ARGV[5], tonumber(ARGV[6])

local current = redis.call('GET', formation)
if current then
  return { 'formed', current, redis.call('SISMEMBER', stateful, caller) }
end

allow_oom()
local first = tonumber(redis.call('GET', since) or '')
-- One that is still to come was written before the clock of Redis was set back.
if not first or first > now then
  first = now
  redis.call('SET', since, string.format('%d', now))
end

local ids, addresses = {}, {}
local live, records = live_nodes()
for _, id in ipairs(live) do
  local ok, node = pcall(cjson.decode, records[id])
  if ok and type(node) == 'table' and type(node.address) == 'string' then
    if node.meshId then return { 'living', id } end
    ids[#ids + 1] = id
    addresses[id] = node.address
  end
end
if #ids < expect then return { 'waiting', #ids } end

local left = first + settle - now
if left > 0 then return { 'settling', left } end

table.sort(ids)
local members = {}
for i = 1, expect do members[i] = { id = ids[i], address = addresses[ids[i]] } end
current = cjson.encode({ meshId = mesh, members = members, voters = voters })
redis.call('SET', formation, current)
redis.call('PUBLISH', channel, 'formed ' .. mesh)
return { 'formed', current, 0 }
