-- Freezes all jobs of `queues`, except those that a worker is running, the rest of their flows, schedulers that such a
-- worker has yet to advance, and the schedulers of the queues in `keepingSchedulers`. Returns a `Freeze`.
--- @uses bullmq.lua: args, call, ends_with, entries, frozen, hidden, live, shared, split_key
--- @uses live-schedulers.lua: live_schedulers

local queues = args.queues
for _, queue in ipairs(queues) do
  for _, name in ipairs(shared.lists) do
    if call("EXISTS", frozen(queue, name)) == 1 then return "some schedulers" end
  end
end

local kept, is_kept, is_active, stalled = {}, {}, {}, {}
local function keep(key)
  if not key or is_kept[key] then return end
  kept[#kept + 1], is_kept[key] = key, true
end
local function keep_all(keys)
  for _, key in ipairs(keys) do
    keep(key)
  end
end

for _, queue in ipairs(queues) do
  for _, id in ipairs(call("LRANGE", live(queue, "active"), 0, -1)) do
    local key = live(queue, id)
    is_active[key] = true
    if call("EXISTS", key .. ":lock") == 1 then
      keep(key)
    else
      stalled[#stalled + 1] = { queue = queue, id = id }
    end
  end
end
local keeps_schedulers = {}
for _, queue in ipairs(args.keepingSchedulers) do
  keeps_schedulers[queue] = true
  for _, one in ipairs(live_schedulers(queue)) do
    keep(one.job_id and live(queue, one.job_id))
    -- Adding a repeatable job again would repeat the current interval if its job were missing.
    local every = tonumber(call("HGET", live(queue, "repeat:" .. one.id), "every") or "")
    if every then keep(live(queue, "repeat:" .. one.id .. string.format(":%.0f", one.next_ms - every))) end
  end
end
local limit, at = #kept + args.maxFlowJobs, 1
while kept[at] do
  local key = kept[at]
  if #kept + call("SCARD", key .. ":dependencies") + call("HLEN", key .. ":processed") > 2 * limit then
    return "none"
  end
  keep(call("HGET", key, "parentKey"))
  keep_all(call("SMEMBERS", key .. ":dependencies"))
  keep_all(call("HKEYS", key .. ":processed"))
  keep_all(call("HKEYS", key .. ":failed"))
  keep_all(call("ZRANGE", key .. ":unsuccessful", 0, -1))
  if #kept > limit then return "none" end
  at = at + 1
end

for _, queue in ipairs(queues) do
  call("DEL", frozen(queue, "early"))
  for _, name in ipairs(shared.lists) do
    local stays = name == "repeat" and keeps_schedulers[queue]
    if not stays and call("EXISTS", live(queue, name)) == 1 then
      call("RENAME", live(queue, name), frozen(queue, name))
    end
  end
end

-- As in BullMQ, a job whose lock has expired is next to run.
for _, job in ipairs(stalled) do
  local queue, id = job.queue, job.id
  if not is_kept[live(queue, id)] then
    call("LREM", live(queue, "active"), 1, id)
    if call("EXISTS", live(queue, id)) == 1 then
      call("HINCRBY", live(queue, id), "stc", 1)
      call("RPUSH", frozen(queue, "wait"), id)
    end
  end
end

local function thaw_member(queue, name, member)
  local score = call("ZSCORE", frozen(queue, name), member)
  if not score then return false end
  call("ZREM", frozen(queue, name), member)
  call("ZADD", live(queue, name), score, member)
  return true
end

local waiting, outcome = {}, "all schedulers"
for _, key in ipairs(kept) do
  local queue, id = split_key(queues, key)
  if queue and call("EXISTS", key) == 1 then
    local scheduler = call("HGET", key, "rjk")
    local next_ms = scheduler and call("ZSCORE", frozen(queue, "repeat"), scheduler)
    if next_ms and ends_with(id, ":" .. next_ms) then
      thaw_member(queue, "repeat", scheduler)
      outcome = "some schedulers"
    end
    local is_found = is_active[key]
    for _, name in ipairs(shared.jobSets) do
      is_found = is_found or thaw_member(queue, name, id)
    end
    if not is_found then waiting[queue] = (waiting[queue] or 0) + 1 end
  end
end

-- BullMQ rejects an upsert if the scheduler's next job exists and is in none of its lists.
for _, queue in ipairs(queues) do
  for scheduler, next_ms in entries(call("ZRANGE", frozen(queue, "repeat"), 0, -1, "WITHSCORES")) do
    local id = "repeat:" .. scheduler .. ":" .. next_ms
    local key = live(queue, id)
    if not is_kept[key] and call("EXISTS", key) == 1 then call("RENAME", key, hidden(queue, id)) end
  end
end

-- The jobs of a running flow are usually near the tail, where workers fetch.
for queue, count in pairs(waiting) do
  for _, name in ipairs({ "paused", "wait" }) do
    local skipped = 0
    while count > 0 and skipped < call("LLEN", frozen(queue, name)) do
      local ids = call("LRANGE", frozen(queue, name), -skipped - 1000, -skipped - 1)
      for i = #ids, 1, -1 do
        if is_kept[live(queue, ids[i])] then
          call("LREM", frozen(queue, name), -1, ids[i])
          call("LPUSH", live(queue, name), ids[i])
          count = count - 1
        else
          skipped = skipped + 1
        end
      end
    end
  end
end
return outcome
