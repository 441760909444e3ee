-- Deletes each deduplication ID in `claims`, unless another job has taken it.
--- @uses bullmq.lua: args, call, live

for _, claim in ipairs(args.claims) do
  local key = live(args.queue, "de:" .. claim.id)
  if call("GET", key) == claim.jobId then call("DEL", key) end
end
