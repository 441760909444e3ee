-- Keep, which only old logs have: it restores completed tasks that their snapshots omitted. See old-formats/rules.ts.
--- @uses commands.lua: strides, transitions
--- @uses keys.lua: KEY
--- @uses removal.lua: clear_holds
--- @uses state.lua: unpack_state
--- @uses working-set.lua: tasks, touch

strides[COMMAND_KIND.KEEP] = KEEP_ITEM.LENGTH
transitions[COMMAND_KIND.KEEP] = function(entry, command)
  local items = command[COMMAND.ITEMS]
  for i = 1, #items, KEEP_ITEM.LENGTH do
    local id = items[i + KEEP_ITEM.ID]
    if not tasks[id] then
      tasks[id] = unpack_state(items[i + KEEP_ITEM.STATE])
      clear_holds(tasks[id])
      if items[i + KEEP_ITEM.DATA] ~= "" then redis.call("SET", KEY.DATA .. id, items[i + KEEP_ITEM.DATA]) end
      if items[i + KEEP_ITEM.RESULT] ~= "" then redis.call("SET", KEY.RESULT_OF .. id, items[i + KEEP_ITEM.RESULT]) end
      touch(entry, id)
    end
  end
end
