-- Pauses the queue, unless it is paused. BullMQ 5 would overwrite the jobs in "wait" when it resumes.
--- @uses bullmq.lua: args, call, live, shared

local wait, paused = live(args.queue, "wait"), live(args.queue, "paused")
if call("HSETNX", live(args.queue, "meta"), "paused", shared.held) == 0 or call("EXISTS", wait) == 0 then return end
if call("RENAMENX", wait, paused) == 0 then
  while call("RPOPLPUSH", wait, paused) do
  end
end
