-- Runs the queries of one call; see query.proto and query-reader.ts.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  a QUERY_REQUEST in MessagePack
-- Returns  in MessagePack, for each query that fits: {count, cursor, {{state, progress, variables, log}, …}, variables}.
--          Variables are {stored key, stored value, …}.
--- @uses keys.lua: KEY
--- @uses ledger.lua: ledger
--- @uses listed-slices.lua: slice_of
--- @uses listing.lua: listings
--- @uses task-refs.lua: refs
--- @uses variable-pages.lua: bytes_left, count_with, keys_with, read_variables

local MAX_TASK_VARIABLES, MAX_LOG_LINES = 100, 100
--- @unpacks QUERY_REQUEST
local queue, now_ms, max_bytes, variable_prefix, queries = unpack((cmsgpack.unpack(ARGV[1])))
bytes_left = max_bytes

local function add_task(list, id, log)
  local stored = redis.call("GET", KEY.STATE .. id)
  local keys = variable_prefix == "" and {}
    or keys_with(refs.variable_key(queue, id, variable_prefix), "", MAX_TASK_VARIABLES)
  list[#list + 1] =
    { stored, redis.call("GET", KEY.PROGRESS .. id) or "", (read_variables(keys, MAX_TASK_VARIABLES)), log }
  bytes_left = bytes_left
    - #stored
    - ledger.unchecked("STRLEN", KEY.DATA .. id)
    - ledger.unchecked("STRLEN", KEY.RESULT_OF .. id)
end

local function read_log(key)
  if redis.call("XLEN", key) > MAX_LOG_LINES then return nil end
  local lines = {}
  for i, item in ipairs(redis.call("XRANGE", key, "-", "+")) do
    local _, fields = unpack(item)
    lines[i] = fields[#fields]
    bytes_left = bytes_left - #lines[i]
  end
  return lines
end

local run = {}

--- @unpacks TASK_QUERY
run[QUERY_KIND.TASK] = function(ref, with_log)
  local id, list = refs.find(ref, now_ms, 0), {}
  if id then add_task(list, id, with_log and read_log(KEY.LOG .. id) or nil) end
  return { id and 1 or 0, "", list, {} }
end

--- @unpacks RANGE_QUERY
run[QUERY_KIND.RANGE] = function(blocked_ref, from, to, is_reversed, start, stop, limit, cursor)
  local prefix = queue .. "\0"
  if blocked_ref then
    local _, parent = refs.find(blocked_ref, now_ms, 0)
    if not parent then return { 0, "", {}, {} } end
    prefix = listings.blockers_prefix(parent[SEQUENCE])
  end
  local count, ids, cursor_after = slice_of(prefix, from, to, is_reversed, start, stop, limit, cursor)
  local list = {}
  for _, id in ipairs(ids) do
    add_task(list, id)
    if bytes_left <= 0 then break end
  end
  return { count, cursor_after(#list), list, {} }
end

--- @unpacks VARIABLE_QUERY
run[QUERY_KIND.VARIABLE] = function(owner_ref, key, is_prefix, after, limit)
  local id = owner_ref and refs.find(owner_ref, now_ms, 0)
  if owner_ref and not id then return { 0, "", {}, {} } end
  local stored_key = refs.variable_key(queue, id or "", key)
  if not is_prefix then return { 0, "", {}, (read_variables({ stored_key }, 1)) } end
  local keys = keys_with(stored_key, after == "" and "" or refs.variable_key(queue, id or "", after), limit)
  local list, last_key = read_variables(keys, limit, true)
  return { count_with(KEY.VARIABLES, stored_key), last_key, {}, list }
end

--- @unpacks UNLISTED_QUERY
run[QUERY_KIND.UNLISTED] = function(status, digits)
  local count = tonumber(redis.call("ZSCORE", KEY.COUNTS .. queue, status)) or 0
  for priority = 0, status == PENDING and LIMIT.PRIORITY or -1 do
    count = count + redis.call("ZCARD", KEY.PENDING_IN .. priority .. ":" .. queue)
  end
  for digit in string.gmatch(digits, ".") do
    count = count - count_with(KEY.LISTED, queue .. "\0" .. digit)
  end
  return { math.max(0, count), "", {}, {} }
end

local results = {}
for i, query in ipairs(queries) do
  if bytes_left <= 0 then break end
  results[i] = run[query[QUERY.KIND]](unpack(query, QUERY.FIRST_ARGUMENT))
end
return cmsgpack.pack(results)
