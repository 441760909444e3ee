-- Reads in advance what the transactions of a call are likely to look up: the tasks that they end or submit, and the
-- keys of the new ones. One command for all of them costs much less than one for each.
--- @uses keys.lua: KEY
--- @uses listed-keys.lua: listed_keys
--- @uses options.lua: shared_options
--- @uses working-set.lua: load
--- @defines read_ahead

local function collect_submissions(list, ids, scoped_keys)
  for i = 1, #list do
    local change = list[i]
    if change[CHANGE.KIND] == CHANGE_KIND.BRANCH then
      collect_submissions(change[BRANCH_CHANGE.CHANGES], ids, scoped_keys)
    elseif change[CHANGE.KIND] == CHANGE_KIND.SUBMIT and not change[SUBMIT_CHANGE.IS_NUMBERED] then
      local item = change[SUBMIT_CHANGE.ITEM]
      ids[#ids + 1] = item[1 + SUBMIT_ITEM.ID]
      scoped_keys[#scoped_keys + 1] = shared_options[item[1 + SUBMIT_ITEM.OPTIONS]][OPTION.UNIQUE_KEY]
    end
  end
end

-- KEYED has every flushed task with a scoped key, and `has_no_others` is false if the batch has added one.
local function read_keys(scoped_keys)
  local keys, unknown, names, count = {}, {}, {}, 0
  for i = 1, math.min(#scoped_keys, MAX_ARGS) do
    local _, key = listed_keys.split(scoped_keys[i])
    if key and listed_keys.ids[key] == nil and listed_keys.has_no_others[scoped_keys[i]] == nil then
      count = count + 1
      keys[count], unknown[count], names[count] = key, scoped_keys[i], KEY.KEYED .. "unique:" .. key
    end
  end
  if count == 0 then return end
  local ids = redis.call("HMGET", KEY.LISTED_KEYS, unpack(keys))
  local has_no_others = redis.call("EXISTS", unpack(names)) == 0
  for i = 1, count do
    listed_keys.ids[keys[i]], listed_keys.has_no_others[unknown[i]] = ids[i], has_no_others
  end
end

local function read_ahead(transactions)
  local ids, scoped_keys = {}, {}
  for _, transaction in ipairs(transactions) do
    local ending = transaction[TRANSACTION.ENDING]
    if ending then ids[#ids + 1] = ending[COMMAND.ITEMS][1 + FENCED_ITEM.ID] end
    collect_submissions(transaction[TRANSACTION.CHANGES], ids, scoped_keys)
  end
  load(ids)
  read_keys(scoped_keys)
end
