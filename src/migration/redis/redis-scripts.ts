// The scripts that take jobs out of BullMQ's Redis and write them to it. They exchange the StoredItem of
// redis-format.ts as JSON. KEYS[1] is any key of the queues' slot, and a queue is named by "prefix:name".
//
// An import first freezes the queues: it renames their lists, so that no worker can reach those jobs. It then takes
// the frozen jobs in batches, each of which stays in a journal until the mesh has stored it.
import { SCORE_UNITS_PER_MS } from "./redis-format.js";

/** The prefix of a queue's frozen lists and journal. */
export const TRANSIT = "taskmesh-import:";
/** The value of `paused` in a queue that an import has paused. BullMQ writes 1, and checks only that it exists. */
export const HELD = "taskmesh-import";
/** A field of `meta`, which records that the queue had a repeatable job as BullMQ stored it before 5.10. */
export const EARLY_FIELD = `${TRANSIT}early-repeatables`;
/** In the order in which they move. Runnable jobs come first, so the mesh can start them early. */
const JOB_LISTS = [
  "paused",
  "wait",
  "prioritized",
  "delayed",
  "waiting-children",
  "failed",
  "completed",
] as const;
/** A scheduler moves with its next job, so only those without one remain for the last list. */
export const LISTS = [...JOB_LISTS, "repeat"] as const;
/** Limits how long a freeze blocks Redis. */
export const MAX_RUNNING_FLOW_JOBS = 10_000;

/** What a freeze has covered. It is "none" if the running flows are too large. */
export type Freeze = "all schedulers" | "some schedulers" | "none";

const luaList = (names: readonly string[]): string => `{ "${names.join('", "')}" }`;

const SHARED = `
local call = redis.call
local LISTS, JOB_SETS = ${luaList(LISTS)}, ${luaList(JOB_LISTS.slice(2))}

local function is_list(name) return name == "wait" or name == "paused" end
local function live(queue, name) return queue .. ":" .. name end
local function frozen(queue, name) return queue .. ":${TRANSIT}" .. name end
local function hidden(queue, id) return frozen(queue, "job:" .. id) end
local function ends_with(text, suffix) return string.sub(text, -#suffix) == suffix end

-- Returns the queue and the ID of a job, unless its queue is not among those given.
local function split_key(queues, key)
  for _, queue in ipairs(queues) do
    if string.sub(key, 1, #queue + 1) == queue .. ":" then return queue, string.sub(key, #queue + 2) end
  end
end
`;

const SCHEDULERS = `
-- Returns the jobs of repeatable jobs that have yet to finish, by their time and repeat key.
local function unfinished_repeats(queue)
  local jobs = {}
  for _, name in ipairs({ "paused", "wait", "active", "prioritized", "delayed" }) do
    local command = (is_list(name) or name == "active") and "LRANGE" or "ZRANGE"
    for _, id in ipairs(call(command, live(queue, name), 0, -1)) do
      local at_ms = string.match(id, "^repeat:.*:(%d+)$")
      local key = at_ms and call("HGET", live(queue, id), "rjk")
      if key then jobs[at_ms .. ":" .. key] = id end
    end
  end
  return jobs
end

-- An early repeatable job has a checksum in the ID of its next job, so only a search finds that.
local function live_schedulers(queue)
  local schedulers, members, searched = {}, call("ZRANGE", live(queue, "repeat"), 0, -1, "WITHSCORES"), nil
  for i = 1, #members, 2 do
    local id, next_ms = members[i], members[i + 1]
    local job_id = "repeat:" .. id .. ":" .. next_ms
    if call("EXISTS", live(queue, job_id)) == 0 then
      searched = searched or unfinished_repeats(queue)
      job_id = searched[next_ms .. ":" .. id]
    end
    schedulers[#schedulers + 1] = { id = id, next_ms = next_ms, job_id = job_id }
  end
  return schedulers
end
`;

/** Returns an item for each scheduler of the queue ARGV[1], and changes nothing. */
export const READ_SCHEDULERS = `${SHARED}${SCHEDULERS}
local queue, items = ARGV[1], {}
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
`;

/**
 * Freezes all jobs, except those that a worker is running, the rest of their flows, and schedulers that such a worker
 * has yet to advance. ARGV[1] has the queues, and ARGV[2] those that keep their schedulers. Returns a `Freeze`.
 */
export const FREEZE = `${SHARED}${SCHEDULERS}
local queues = cjson.decode(ARGV[1])
for _, queue in ipairs(queues) do
  for _, name in ipairs(LISTS) do
    if call("EXISTS", frozen(queue, name)) == 1 then return "some schedulers" end
  end
end

local kept, is_kept, is_active, stalled = {}, {}, {}, {}
local function keep(key)
  if not key or is_kept[key] then return end
  kept[#kept + 1], is_kept[key] = key, true
end

for _, queue in ipairs(queues) do
  for _, id in ipairs(call("LRANGE", live(queue, "active"), 0, -1)) do
    local key = live(queue, id)
    is_active[key] = true
    if call("EXISTS", key .. ":lock") == 1 then keep(key) else stalled[#stalled + 1] = { queue, id } end
  end
end
local keeps_schedulers = {}
for _, queue in ipairs(cjson.decode(ARGV[2])) do
  keeps_schedulers[queue] = true
  for _, one in ipairs(live_schedulers(queue)) do
    keep(one.job_id and live(queue, one.job_id))
    -- Adding a repeatable job again would repeat the current interval if its job were missing.
    local every = tonumber(call("HGET", live(queue, "repeat:" .. one.id), "every") or "")
    if every then keep(live(queue, "repeat:" .. one.id .. string.format(":%.0f", one.next_ms - every))) end
  end
end
local limit, at = #kept + ${MAX_RUNNING_FLOW_JOBS}, 1
while kept[at] do
  local key = kept[at]
  if #kept + call("SCARD", key .. ":dependencies") + call("HLEN", key .. ":processed") > 2 * limit then return "none" end
  keep(call("HGET", key, "parentKey"))
  for _, child in ipairs(call("SMEMBERS", key .. ":dependencies")) do keep(child) end
  for _, child in ipairs(call("HKEYS", key .. ":processed")) do keep(child) end
  for _, child in ipairs(call("HKEYS", key .. ":failed")) do keep(child) end
  for _, child in ipairs(call("ZRANGE", key .. ":unsuccessful", 0, -1)) do keep(child) end
  if #kept > limit then return "none" end
  at = at + 1
end

for _, queue in ipairs(queues) do
  call("DEL", frozen(queue, "early"))
  for _, name in ipairs(LISTS) do
    local stays = name == "repeat" and keeps_schedulers[queue]
    if not stays and call("EXISTS", live(queue, name)) == 1 then call("RENAME", live(queue, name), frozen(queue, name)) end
  end
end

-- As in BullMQ, a job whose lock has expired is next to run.
for _, job in ipairs(stalled) do
  local queue, id = job[1], job[2]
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
    for _, name in ipairs(JOB_SETS) do is_found = is_found or thaw_member(queue, name, id) end
    if not is_found then waiting[queue] = (waiting[queue] or 0) + 1 end
  end
end

-- BullMQ rejects an upsert if the scheduler's next job exists and is in none of its lists.
for _, queue in ipairs(queues) do
  local members = call("ZRANGE", frozen(queue, "repeat"), 0, -1, "WITHSCORES")
  for i = 1, #members, 2 do
    local id = "repeat:" .. members[i] .. ":" .. members[i + 1]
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
`;

/**
 * Moves a batch from one frozen list to the journal, and returns it. A parent always precedes its children.
 * ARGV: the queues, the queue, the list, the batch's ID, and its maximum number of items and bytes.
 */
export const TAKE = `${SHARED}
local queues, own_queue, own_list = cjson.decode(ARGV[1]), ARGV[2], ARGV[3]
local items, bytes = {}, 0

local function collection(...)
  local values = call(...)
  for _, value in ipairs(values) do bytes = bytes + #value + 20 end
  return #values > 0 and values or nil
end

-- The application can remove a frozen job and add another with its ID, which must stay where it is.
local live_jobs = {}
local function is_live(queue, id)
  if not live_jobs[queue] then
    local ids, sets = {}, {}
    for _, name in ipairs({ "paused", "wait", "active" }) do
      for _, one in ipairs(call("LRANGE", live(queue, name), 0, -1)) do ids[one] = true end
    end
    for _, name in ipairs(JOB_SETS) do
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
  if not hash then call("HSET", live(queue, "meta"), "${EARLY_FIELD}", 1) end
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
    if not split_key(queues, child) and call("EXISTS", child) == 1 then job.hasOutsideChild = true end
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
  if not list then
    list = "wait"
    for _, name in ipairs(JOB_SETS) do
      local found = call("ZSCORE", frozen(queue, name), id)
      if found then list, score = name, found end
    end
    if list == "wait" or list == "prioritized" then
      call("SADD", frozen(queue, "early"), id)
    else
      call("ZREM", frozen(queue, list), id)
    end
  end
  local job, item, fields = { id = id, list = list, score = score, hash = hash }, { queueKey = queue }, {}
  for i = 1, #hash, 2 do fields[hash[i]] = hash[i + 1] end
  local parent = fields.parentKey
  if parent then
    local parent_queue, parent_id = split_key(queues, parent)
    if parent_queue then take_job(parent_queue, parent_id) end
    -- A child that has completed since its parent moved has left its result behind.
    local is_late = call("EXISTS", parent) == 0 and call("HEXISTS", parent .. ":processed", key) == 1
    if is_late or call("SISMEMBER", parent .. ":dependencies", key) == 1 then job.blocks = parent end
  end
  local others = { ":logs", ":dependencies", ":processed", ":failed", ":unsuccessful" }
  for i, suffix in ipairs(others) do others[i] = key .. suffix end
  if call("EXISTS", unpack(others)) > 0 then
    job.logs = collection("LRANGE", key .. ":logs", 0, -1)
    call("DEL", key .. ":logs")
    take_children(job, key)
  end
  if fields.deid then take_claim(job, queue, fields.deid) end
  local next_ms = fields.rjk and call("ZSCORE", frozen(queue, "repeat"), fields.rjk)
  if next_ms and ends_with(id, ":" .. next_ms) then item.scheduler = take_scheduler(queue, fields.rjk, next_ms) end
  item.job = job
  items[#items + 1] = item
end

local source = frozen(own_queue, own_list)
while #items < tonumber(ARGV[5]) and bytes < tonumber(ARGV[6]) do
  local id, score
  if is_list(own_list) then
    id = call("RPOP", source)
  else
    id, score = unpack(call("ZPOPMIN", source))
  end
  if not id then break end
  if own_list == "repeat" then
    items[#items + 1] = { queueKey = own_queue, scheduler = take_scheduler(own_queue, id, score) }
  else
    take_job(own_queue, id, own_list, score)
  end
end
if #items == 0 then return false end
local batch = '{"id":"' .. ARGV[4] .. '","items":' .. cjson.encode(items) .. "}"
call("RPUSH", frozen(own_queue, "journal"), batch)
return batch
`;

const WRITING = `
local function call_in_chunks(command, key, values)
  for from = 1, #(values or {}), 1000 do call(command, key, unpack(values, from, math.min(from + 999, #values))) end
end

local function score_of(queue, job, fields)
  if job.list == "prioritized" then
    return string.format("%.0f", tonumber(fields.priority) * 2 ^ 32 + call("INCR", live(queue, "pc")) % 2 ^ 32)
  end
  local first = job.dueAtMs * ${SCORE_UNITS_PER_MS}
  local from, to = string.format("%.0f", first), string.format("%.0f", first + ${SCORE_UNITS_PER_MS - 1})
  return string.format("%.0f", first + math.min(call("ZCOUNT", live(queue, "delayed"), from, to), ${SCORE_UNITS_PER_MS - 1}))
end

local function write_job(queue, job)
  local key, fields = live(queue, job.id), {}
  if call("EXISTS", key) == 1 then return end
  for i = 1, #job.hash, 2 do fields[job.hash[i]] = job.hash[i + 1] end
  call_in_chunks("HSET", key, job.hash)
  call_in_chunks("RPUSH", key .. ":logs", job.logs)
  call_in_chunks("HSET", key .. ":processed", job.processed)
  call_in_chunks("HSET", key .. ":failed", job.ignored)
  for order, child in ipairs(job.failed or {}) do call("ZADD", key .. ":unsuccessful", order, child) end
  if job.blocks then call("SADD", job.blocks .. ":dependencies", key) end
  if job.claimTtlMs and call("SET", live(queue, "de:" .. fields.deid), job.id, "NX") then
    if job.claimTtlMs >= 0 then call("PEXPIRE", live(queue, "de:" .. fields.deid), string.format("%.0f", job.claimTtlMs)) end
    call_in_chunks("HSET", live(queue, "dn:" .. fields.deid), job.follower)
  end
  if is_list(job.list) then
    local is_held = call("HGET", live(queue, "meta"), "paused") == "${HELD}"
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
`;

/** ARGV[1] has the items. */
export const WRITE = `${SHARED}${WRITING}
write_items(cjson.decode(ARGV[1]))
`;

/**
 * Removes the first batch from a journal, unless another import has, and gives BullMQ the items that stay.
 * ARGV: the queue, the batch's ID, those items, and the keys of each moved child's parent and of the child.
 */
export const SETTLE = `${SHARED}${WRITING}
local journal, start = frozen(ARGV[1], "journal"), '{"id":"' .. ARGV[2] .. '"'
if string.sub(call("LINDEX", journal, 0) or "", 1, #start) ~= start then return end
write_items(cjson.decode(ARGV[3]))
for _, link in ipairs(cjson.decode(ARGV[4])) do
  call("SREM", link[1] .. ":dependencies", link[2])
  if call("EXISTS", link[1]) == 0 then call("HDEL", link[1] .. ":processed", link[2]) end
end
call("LTRIM", journal, 1, -1)
`;

/** Deletes KEYS[1] if its value is ARGV[1]. */
export const DELETE_IF_EQUAL = `
if redis.call("GET", KEYS[1]) == ARGV[1] then redis.call("DEL", KEYS[1]) end
`;

/** Pauses the queue ARGV[1], unless it is paused. BullMQ 5 would overwrite the jobs in "wait" when it resumes. */
export const HOLD = `${SHARED}
local wait, paused = live(ARGV[1], "wait"), live(ARGV[1], "paused")
if call("HSETNX", live(ARGV[1], "meta"), "paused", "${HELD}") == 0 or call("EXISTS", wait) == 0 then return end
if call("RENAMENX", wait, paused) == 0 then
  while call("RPOPLPUSH", wait, paused) do end
end
`;

/** Resumes the queue ARGV[1]. BullMQ 5 has a list of its own for the jobs that are added during a pause. */
export const RESUME = `${SHARED}
call("HDEL", live(ARGV[1], "meta"), "paused")
while call("RPOPLPUSH", live(ARGV[1], "paused"), live(ARGV[1], "wait")) do end
call("ZADD", live(ARGV[1], "marker"), 0, "0")
`;
