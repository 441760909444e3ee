-- Resumes the queue. BullMQ 5 has a list of its own for the jobs that are added during a pause.
--- @uses bullmq.lua: args, call, live

call("HDEL", live(args.queue, "meta"), "paused")
while call("RPOPLPUSH", live(args.queue, "paused"), live(args.queue, "wait")) do
end
call("ZADD", live(args.queue, "marker"), 0, "0")
