-- Ends the relations of a task that is about to be removed.
--- @uses dependencies.lua: dependencies_of, hold_dependencies
--- @uses family.lua: children, parentage, release_key
--- @uses options.lua: family_of, is_dead_head, shared_options
--- @defines release_relatives

-- Releases the children, dependencies and ordered key of a dead or cancelled task. Call it before removing the task.
local function release_relatives(entry, id, state)
  local ready_id = state.listing and state.listing[LISTING.PARENTAGE] ~= 0 and parentage.unblock(entry, id)
  if ready_id then parentage.wake_after_removal(entry, ready_id) end
  if (shared_options[state[OPTIONS]][OPTION.SWEEP] or 0) > 0 then children.end_sweep(entry, id) end
  if is_dead_head(state) then release_key(entry, state) end
  children.begin_release(entry, id, state)
  local family = family_of(state)
  if family and family[FAMILY.IS_KEEPING] == 1 then hold_dependencies(entry, state, (dependencies_of(state)), 0, -1) end
end
