-- The tables in which the *-commands.lua files register, by COMMAND_KIND. A stride is the number of values per item.
-- apply.lua loads the tasks that the items name in advance. A command without a stride names no tasks.
--- @defines strides, transitions

local transitions, strides = {}, {}
