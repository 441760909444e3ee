-- Removes the events of the entries up to an index, including their bytes. An exact XTRIM only flags the records
-- that share a node of the stream with a newer one, and Redis would still write them to its files.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  the first index whose events may stay
--- @include "allow-oom.lua"
--- @uses keys.lua: KEY

local NODE_RECORDS = 100 -- the default of stream-node-max-entries
redis.call("XTRIM", KEY.EVENTS, "MINID", ARGV[1])
-- Each of these fills a node of its own.
redis.call("XTRIM", KEY.EVENT_RESULTS, "MINID", ARGV[1])
local length = redis.call("XLEN", KEY.EVENTS)
if length > 2 * NODE_RECORDS then
  -- Too many to copy, so the first node is dropped whole.
  redis.call("XTRIM", KEY.EVENTS, "MAXLEN", "~", length - NODE_RECORDS)
else
  local records = redis.call("XRANGE", KEY.EVENTS, "-", "+")
  redis.call("UNLINK", KEY.EVENTS)
  for _, record in ipairs(records) do
    local id, fields = unpack(record)
    redis.call("XADD", KEY.EVENTS, id, unpack(fields))
  end
end
