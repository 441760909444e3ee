-- The server's clock, for the leases of dumps and audits. They are deadlines rather than TTLs, because a
-- full Redis with a volatile-* policy evicts keys that have a TTL. Queue state must never depend on it.
--- @defines clock_ms

local function clock_ms()
  local time = redis.call("TIME")
  return time[1] * 1000 + math.floor(time[2] / 1000)
end
