-- Writes items to BullMQ's keys.
--- @uses bullmq.lua: call, fields_of, is_list, live, shared
--- @defines write_items

local function call_in_chunks(command, key, values)
  for from = 1, #(values or {}), 1000 do
    call(command, key, unpack(values, from, math.min(from + 999, #values)))
  end
end

local function score_of(queue, job, fields)
  if job.list == "prioritized" then
    return string.format("%.0f", tonumber(fields.priority) * 2 ^ 32 + call("INCR", live(queue, "pc")) % 2 ^ 32)
  end
  local first, max_order = job.dueAtMs * shared.scoreUnitsPerMs, shared.scoreUnitsPerMs - 1
  local from, to = string.format("%.0f", first), string.format("%.0f", first + max_order)
  return string.format("%.0f", first + math.min(call("ZCOUNT", live(queue, "delayed"), from, to), max_order))
end

local function write_job(queue, job)
  local key, fields = live(queue, job.id), fields_of(job.hash)
  if call("GET", key .. ":lock") == shared.held then call("DEL", key .. ":lock") end
  if call("EXISTS", key) == 1 then return end
  call_in_chunks("HSET", key, job.hash)
  call_in_chunks("RPUSH", key .. ":logs", job.logs)
  call_in_chunks("HSET", key .. ":processed", job.processed)
  call_in_chunks("HSET", key .. ":failed", job.ignored)
  for order, child in ipairs(job.failed or {}) do
    call("ZADD", key .. ":unsuccessful", order, child)
  end
  if job.blocks then call("SADD", job.blocks .. ":dependencies", key) end
  if job.claimTtlMs and call("SET", live(queue, "de:" .. fields.deid), job.id, "NX") then
    if job.claimTtlMs >= 0 then
      call("PEXPIRE", live(queue, "de:" .. fields.deid), string.format("%.0f", job.claimTtlMs))
    end
    call_in_chunks("HSET", live(queue, "dn:" .. fields.deid), job.follower)
  end
  if is_list(job.list) then
    local is_held = call("HGET", live(queue, "meta"), "paused") == shared.held
    call("LPUSH", live(queue, is_held and "paused" or job.list), job.id)
  else
    call("ZADD", live(queue, job.list), job.score or score_of(queue, job, fields), job.id)
  end
end

-- Writes what does not exist yet, and wakes the queue's workers.
local function write_items(items)
  for _, item in ipairs(items) do
    local queue, scheduler = item.queueKey, item.scheduler
    if scheduler and call("ZADD", live(queue, "repeat"), "NX", scheduler.nextMs, scheduler.id) == 1 then
      call_in_chunks("HSET", live(queue, "repeat:" .. scheduler.id), scheduler.hash)
    end
    if item.job then write_job(queue, item.job) end
    call("ZADD", live(queue, "marker"), 0, "0")
  end
end
