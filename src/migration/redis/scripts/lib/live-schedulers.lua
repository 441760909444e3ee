-- Finds a queue's schedulers and the next job of each.
--- @uses bullmq.lua: call, entries, is_list, live
--- @defines live_schedulers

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
  for id, next_ms in entries(members) do
    local job_id = "repeat:" .. id .. ":" .. next_ms
    if call("EXISTS", live(queue, job_id)) == 0 then
      searched = searched or unfinished_repeats(queue)
      job_id = searched[next_ms .. ":" .. id]
    end
    schedulers[#schedulers + 1] = { id = id, next_ms = next_ms, job_id = job_id }
  end
  return schedulers
end
