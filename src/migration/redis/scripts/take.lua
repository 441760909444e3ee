-- Moves a batch from one frozen `list` to the journal, and returns it. A parent in any of `queues` always precedes its
-- children.
--- @uses bullmq.lua: args, call, ends_with, fields_of, frozen, has_children, hidden, is_list, live, shared, split_key

local items, bytes = {}, 0

local function collection(...)
  local values = call(...)
  for _, value in ipairs(values) do
    bytes = bytes + #value + 20
  end
  return #values > 0 and values or nil
end

-- The application can remove a frozen job and add another with its ID, which must stay where it is.
local live_jobs = {}
local function is_live(queue, id)
  if not live_jobs[queue] then
    local ids, sets = {}, {}
    for _, name in ipairs({ "paused", "wait", "active" }) do
      for _, one in ipairs(call("LRANGE", live(queue, name), 0, -1)) do
        ids[one] = true
      end
    end
    for _, name in ipairs(shared.jobSets) do
      if call("EXISTS", live(queue, name)) == 1 then sets[#sets + 1] = live(queue, name) end
    end
    live_jobs[queue] = { ids = ids, sets = sets }
  end
  for _, set in ipairs(live_jobs[queue].sets) do
    if call("ZSCORE", set, id) then return true end
  end
  return live_jobs[queue].ids[id]
end

local function take_scheduler(queue, id, next_ms)
  local key = live(queue, "repeat:" .. id)
  local hash = collection("HGETALL", key)
  if not hash then call("HSET", live(queue, "meta"), shared.earlyField, 1) end
  call("ZREM", frozen(queue, "repeat"), id)
  if not call("ZSCORE", live(queue, "repeat"), id) then call("DEL", key) end
  return { id = id, nextMs = next_ms, hash = hash }
end

local function take_children(job, key)
  job.processed = collection("HGETALL", key .. ":processed")
  job.ignored = collection("HGETALL", key .. ":failed")
  job.failed = collection("ZRANGE", key .. ":unsuccessful", 0, -1)
  call("DEL", key .. ":processed", key .. ":failed", key .. ":unsuccessful")
  -- Each child leaves this set once the mesh has stored it.
  local unprocessed = call("SMEMBERS", key .. ":dependencies")
  job.unprocessed = #unprocessed
  for _, child in ipairs(unprocessed) do
    if not split_key(args.queues, child) and call("EXISTS", child) == 1 then job.hasOutsideChild = true end
  end
end

local function take_claim(job, queue, id)
  if call("GET", live(queue, "de:" .. id)) ~= job.id then return end
  job.claimTtlMs = call("PTTL", live(queue, "de:" .. id))
  job.follower = collection("HGETALL", live(queue, "dn:" .. id))
  call("DEL", live(queue, "de:" .. id), live(queue, "dn:" .. id))
end

-- Without a list, the job is a parent that moves ahead of its turn. A time keeps it in order, but a job that waits
-- stays in its list, and gets its place when its turn comes.
local function take_job(queue, id, list, score)
  local key = live(queue, id)
  if list and call("SREM", frozen(queue, "early"), id) == 1 then
    items[#items + 1] = { queueKey = queue, turnOf = id }
    return
  end
  local is_hidden = string.match(id, "^repeat:") and call("EXISTS", hidden(queue, id)) == 1
  if not is_hidden and is_live(queue, id) then return end
  local hash_key = is_hidden and hidden(queue, id) or key
  local hash = collection("HGETALL", hash_key)
  if not hash then return end
  call("DEL", hash_key)
  -- BullMQ reports the removal of a missing job as a success, unless the job is locked.
  call("SET", key .. ":lock", shared.held, "NX")
  if not list then
    list = "wait"
    for _, name in ipairs(shared.jobSets) do
      local found = call("ZSCORE", frozen(queue, name), id)
      if found then
        list, score = name, found
      end
    end
    if list == "wait" or list == "prioritized" then
      call("SADD", frozen(queue, "early"), id)
    else
      call("ZREM", frozen(queue, list), id)
    end
  end
  local job, item, fields = { id = id, list = list, score = score, hash = hash }, { queueKey = queue }, fields_of(hash)
  local parent = fields.parentKey
  if parent then
    local parent_queue, parent_id = split_key(args.queues, parent)
    if parent_queue then take_job(parent_queue, parent_id) end
    -- A child that has completed since its parent moved has left its result behind.
    local is_late = call("EXISTS", parent) == 0 and call("HEXISTS", parent .. ":processed", key) == 1
    if is_late or call("SISMEMBER", parent .. ":dependencies", key) == 1 then job.blocks = parent end
  end
  job.logs = collection("LRANGE", key .. ":logs", 0, -1)
  if job.logs then call("DEL", key .. ":logs") end
  if has_children(key) then take_children(job, key) end
  if fields.deid then take_claim(job, queue, fields.deid) end
  local next_ms = fields.rjk and call("ZSCORE", frozen(queue, "repeat"), fields.rjk)
  if next_ms and ends_with(id, ":" .. next_ms) then item.scheduler = take_scheduler(queue, fields.rjk, next_ms) end
  item.job = job
  items[#items + 1] = item
end

local source = frozen(args.queue, args.list)
while #items < args.maxItems and bytes < args.maxBytes do
  local id, score
  if is_list(args.list) then
    id = call("RPOP", source)
  else
    id, score = unpack(call("ZPOPMIN", source))
  end
  if not id then break end
  if args.list == "repeat" then
    items[#items + 1] = { queueKey = args.queue, scheduler = take_scheduler(args.queue, id, score) }
  else
    take_job(args.queue, id, args.list, score)
  end
end
if #items == 0 then return false end
local batch = '{"id":"' .. args.batchId .. '","items":' .. cjson.encode(items) .. "}"
call("RPUSH", frozen(args.queue, "journal"), batch)
return batch
