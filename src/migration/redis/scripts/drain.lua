-- Deletes each of `items` only if Redis still holds exactly what was read, because the application may be running.
-- Returns how many were skipped.
--- @uses bullmq.lua: args, call, entries, has_children, live

local queue = args.queue

local function is_unchanged(key, list, seen)
  if seen.score and tonumber(call("ZSCORE", list, seen.id)) ~= tonumber(seen.score) then return false end
  if call("HLEN", key) * 2 ~= #seen.digests then return false end
  for field, digest in entries(seen.digests) do
    local value = call("HGET", key, field)
    if not value or redis.sha1hex(value) ~= digest then return false end
  end
  return true
end

local function remove_job(job)
  local key, list = live(queue, job.id), live(queue, job.list)
  if not is_unchanged(key, list, job) then return false end
  if call("LLEN", key .. ":logs") ~= job.logLines or has_children(key) then return false end
  -- The oldest jobs are removed first, and they are at the tail of a list.
  local removed = job.score and call("ZREM", list, job.id) or call("LREM", list, -1, job.id)
  if removed == 0 then return false end
  -- A stale deduplication key would make BullMQ discard new jobs.
  local claim = call("HGET", key, "deid")
  if claim and call("GET", live(queue, "de:" .. claim)) == job.id then call("DEL", live(queue, "de:" .. claim)) end
  call("DEL", key, key .. ":logs")
  return true
end

local function remove(job, scheduler)
  if not scheduler then return remove_job(job) end
  local key, list = live(queue, "repeat:" .. scheduler.id), live(queue, "repeat")
  if not is_unchanged(key, list, scheduler) then return false end
  if job and not remove_job(job) then return false end
  call("ZREM", list, scheduler.id)
  call("DEL", key)
  return true
end

local skipped = 0
for _, item in ipairs(args.items) do
  if not remove(item.job, item.scheduler) then skipped = skipped + 1 end
end
return skipped
