-- Returns an item for each scheduler of the queue, and changes nothing.
--- @uses bullmq.lua: args, call, live
--- @uses live-schedulers.lua: live_schedulers

local queue, items = args.queue, {}
local function hash_of(name)
  local hash = call("HGETALL", live(queue, name))
  return #hash > 0 and hash or nil
end
for i, one in ipairs(live_schedulers(queue)) do
  local scheduler = { id = one.id, nextMs = one.next_ms, hash = hash_of("repeat:" .. one.id) }
  local job = one.job_id and { id = one.job_id, list = "wait", hash = hash_of(one.job_id) }
  items[i] = cjson.encode({ queueKey = queue, scheduler = scheduler, job = job })
end
return items
