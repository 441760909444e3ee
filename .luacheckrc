-- For test/support/lua/lint.ts, which expands each file's directives and constants before luacheck reads it.
local lua = require("luacheck.builtin_standards").lua51.read_globals
local redis = { "KEYS", "ARGV", "redis", "bit", "cjson", "cmsgpack", "struct" }
-- Not all of Lua's globals, because Redis lacks some, and the scripts define a `load` of their own.
for name in ("error ipairs math pairs pcall rawget select setmetatable string table tonumber tostring type unpack"):gmatch("%S+") do
  redis[name] = lua[name]
end
std = { read_globals = redis }
max_line_length = false -- StyLua wraps the lines
