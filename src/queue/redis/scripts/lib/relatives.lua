-- Ends the relations of a task that is about to be removed.
--- @uses dependencies.lua: dependencies_of, hold_dependencies
--- @uses family.lua: children, parentage
--- @uses options.lua: family_of
--- @defines release_relatives

-- Releases the children and dependencies of a dead or cancelled task. Call it before removing the task.
local function release_relatives(entry, id, state)
  local ready_id = state.listing and state.listing[LISTING.PARENTAGE] ~= 0 and parentage.unblock(entry, id)
  if ready_id then parentage.wake_after_removal(entry, ready_id) end
  children.begin_release(entry, id, state)
  local family = family_of(state)
  if family and family[FAMILY.IS_KEEPING] == 1 then hold_dependencies(entry, state, (dependencies_of(state)), 0, -1) end
end
