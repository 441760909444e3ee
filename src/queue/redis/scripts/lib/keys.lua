-- The key names of one mesh, generated from key-kinds.ts. KEYS[1] is the mesh's prefix
-- "{tm:<mesh>}:". Names are derived from it instead of being passed in, because a batch touches thousands of
-- tasks. The prefix's hash tag puts all keys in one slot, so Redis Cluster runs these scripts on the node that
-- holds them all. The prefix itself must never be a key: because it is missing, a shard that is migrating the
-- slot replies ASK instead of running a script on some of the keys.
--- @defines KEY, PREFIX, VARIABLE_MARK

local PREFIX = KEYS[1]
local VARIABLE_MARK = "\5" -- starts the kept key of a variable, and separates its parts; see variableKey in keys.ts
local KEY = KEY_NAMES
--- @include "ledger.lua"
