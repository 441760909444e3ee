-- Reads pending tasks of one line: the next tasks of the given keys, then the first task of each scanned key.
-- KEYS[1]  prefix of the mesh, see keys.lua
-- ARGV[1]  line   ARGV[2] key to scan after   ARGV[3] number of keys to scan
-- ARGV[4]  "1" to scan only for the head of each key
-- ARGV[5…] key, first sequence, limit, and so on
-- Returns  in MessagePack, for each key: {key, 1 if it has more tasks, {state, …}}
--- @uses backlog-index.lua: place_of
--- @uses backlog-seek.lua: head_of, seek, task_id_of
--- @uses keys.lua: KEY

local line, pages = ARGV[1], {}

for i = 5, #ARGV, 3 do
  local name, limit = line .. "\0" .. ARGV[i], tonumber(ARGV[i + 2])
  local members, keys = seek(KEY.BACKLOG, name, place_of(ARGV[i + 1]), limit + 1), {}
  for n = 1, math.min(limit, #members) do
    keys[n] = KEY.STATE .. task_id_of(members[n], #name)
  end
  pages[#pages + 1] = { ARGV[i], #members > limit and 1 or 0, #keys > 0 and redis.call("MGET", unpack(keys)) or {} }
end

-- A new seek is worthwhile only to skip a key with many tasks, so the page grows while keys have few.
local MIN_PAGE, MAX_PAGE, MEMBERS_PER_SEEK = 2, 512, 4
local queue, key, remaining = string.match(line, ":([^\1]*)"), ARGV[2], tonumber(ARGV[3])
local page_size, state_keys, targets = MIN_PAGE, {}, {}
while remaining > 0 do
  local members, found = seek(KEY.BACKLOG, line, key .. "\1", page_size), 0
  for n, member in ipairs(members) do
    local member_key = string.match(member, "^%Z*", #line + 2)
    if member_key == key then
      pages[#pages][2] = 1
    elseif found == remaining or n == page_size then
      break -- only the member after it would show whether this key has more
    else
      key, found = member_key, found + 1
      local id, states = task_id_of(member, #line + 1 + #key), {}
      pages[#pages + 1] = { key, 0, states }
      local head, place = id, nil
      if ARGV[4] == "1" then
        head, place = head_of(queue, key)
      end
      if head == id or (place and redis.call("ZSCORE", KEY.BACKLOG, line .. "\0" .. key .. "\0" .. place)) then
        state_keys[#state_keys + 1], targets[#targets + 1] = KEY.STATE .. head, states
      end
    end
  end
  if #members < page_size then break end
  remaining = remaining - found
  page_size = found * MEMBERS_PER_SEEK >= page_size and math.min(2 * page_size, MAX_PAGE) or MIN_PAGE
end
if #state_keys > 0 then
  for n, state in ipairs(redis.call("MGET", unpack(state_keys))) do
    targets[n][1] = state
  end
end
return cmsgpack.pack(pages)
