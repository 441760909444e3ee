-- Deletes each key in `entries`, unless it no longer has that value.
--- @uses bullmq.lua: args, call

for _, entry in ipairs(args.entries) do
  if redis.pcall("GET", entry.key) == entry.value then call("DEL", entry.key) end
end
