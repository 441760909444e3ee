-- The modules for tasks that have a parent, children, keys, undos or old steps, or that die. Redis creates all functions again
-- for each call, and most calls have no such tasks, so the modules are defined on first use.
--- @uses backlog-index.lua: order_prefix
--- @uses outcome.lua: report
--- @defines adoption, children, deaths, descendants, old_steps, owners, parentage, release_key, rollbacks

-- The modules share these files with the rest of the script, so they must be outside the function below.
--- @include "edits.lua"
--- @include "holders.lua"

-- Reports that the head of a task's key may have changed, so that the leader reloads it.
local function release_key(entry, state)
  local prefix = order_prefix(state)
  if prefix then report(entry, OUTCOME.RELEASED_KEYS, prefix) end
end

local children, descendants, adoption, parentage, rollbacks, old_steps, deaths, owners = {}, {}, {}, {}, {}, {}, {}, {}
do
  local on_first_use = {}
  function on_first_use.__index(module, name)
    --- @include "descendants.lua"
    --- @include "adoption.lua"
    --- @include "children.lua"
    --- @include "parentage.lua"
    --- @include "rollbacks.lua"
    return rawget(module, name)
  end
  setmetatable(children, on_first_use)
  setmetatable(descendants, on_first_use)
  setmetatable(adoption, on_first_use)
  setmetatable(parentage, on_first_use)
  setmetatable(rollbacks, on_first_use)
  setmetatable(old_steps, {
    __index = function(module, name)
      --- @include "old-steps.lua"
      return rawget(module, name)
    end,
  })
  setmetatable(owners, {
    __index = function(module, name)
      --- @include "owners.lua"
      return rawget(module, name)
    end,
  })
  setmetatable(deaths, {
    __index = function(module, name)
      --- @include "deaths.lua"
      return rawget(module, name)
    end,
  })
end
