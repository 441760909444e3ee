-- Names of the keys of one mesh; keys.ts builds the same names for readers.
-- KEYS[1] is the mesh's prefix "{tm:<mesh>}:". Names are made here from it and not passed one by
-- one: a batch touches thousands of tasks. The hash tag in the prefix puts every one of them into
-- the same slot, so Redis Cluster runs these scripts on the one node that has them all.
-- The prefix itself must never be a key: because it is missing, a shard that is migrating the slot
-- replies ASK instead of running a script on some of the keys.
local PREFIX = KEYS[1]
local APPLIED = PREFIX .. "applied"
local STATE = PREFIX .. "task:"
local DATA = PREFIX .. "data:"
local RESULT_OF = PREFIX .. "result:"
local PROGRESS = PREFIX .. "progress:" -- "<fence> <percent>", as progress.lua keeps it
local LOG = PREFIX .. "log:" -- stream of the lines of a task's handlers, see log.lua
local STEPS = PREFIX .. "steps:" -- hash of a task's steps and events, see steps.lua
local ALL = PREFIX .. "all"
local DUE = PREFIX .. "due"
local QUEUES = PREFIX .. "queues"
local LANES = PREFIX .. "lanes"
local PENDING_IN = PREFIX .. "pending:"
local BACKLOG, KEY_ORDER = PREFIX .. "backlog", PREFIX .. "key-order" -- see backlog-index.lua
local BACKLOG_APPLIED = PREFIX .. "backlog:applied" -- the last entry that maintained BACKLOG
local BACKLOG_REBUILD = PREFIX .. "backlog:rebuild" -- hash: the position of a rebuild
local COUNTS = PREFIX .. "counts:"
local IDEMPOTENT = PREFIX .. "idempotent:"
local IDEMPOTENT_UNTIL = PREFIX .. "idempotent-until"
local VARIABLES = PREFIX .. "variables" -- the kept keys that are variables, in byte order
local VARIABLE_MARK = "\5" -- starts such a key, and separates its parts; see variableKey in keys.ts
local DEADLINES = PREFIX .. "deadlines" -- of tasks that have not ended
local UNIQUE = PREFIX .. "unique:" -- of each key: the task that holds it
local DEBOUNCING = PREFIX .. "debouncing:" -- of each debounce key: its unfinished tasks, by sequence
local KEYED = PREFIX .. "keyed:" -- of "unique:<key>" and "debounce:<key>": all tasks with it, by sequence
local DEPENDENTS = PREFIX .. "dependents:" -- of each task: those that wait for its end, by sequence
local SETTLING = PREFIX .. "settling" -- tasks that have ended and are waited for; 1: it completed
local CHILDREN_OF = PREFIX .. "children:" -- of each task: its children, by sequence
local ADOPTED = PREFIX .. "adopted:" -- of each task: the tasks that its links name, see steps.lua
local HELD = PREFIX .. "held" -- completed tasks that others need, by sequence; for the dumps of older releases
local RELEASING = PREFIX .. "releasing" -- "<parent> <its sequence>", by the sequence of its first held child
-- Tasks whose ancestors have an outdated count of their branch; 0: it is counted as closed
local STALE_BRANCHES = PREFIX .. "stale-branches"
local EVENTS = PREFIX .. "events"
-- Hash: the audit that counts tasks, and the sequence that it has come to. See counting-next.lua.
local COUNTING = PREFIX .. "counting"
local COUNTED = PREFIX .. "counting:tasks" -- hash: "<status>:<queue>" -> how many it has counted
-- Hash: the snapshot that is being loaded. While it is there, nothing else may be applied.
local RESTORING = PREFIX .. "restoring"
-- Hash: schedules, queues and drained nodes, and the entry that they are of. See settings.lua.
local SETTINGS = PREFIX .. "settings"
-- Hash: the dump under way, with what it has yet to read as it was. See before-images.lua.
local DUMP = PREFIX .. "dump"
local DUMP_IMAGES = PREFIX .. "dump:images" -- list: id, state, id, state, …
local DUMP_DATA = PREFIX .. "dump:data" -- hash: id -> data of a task that was removed
local DUMP_KEYS = PREFIX .. "dump:keys" -- hash: idempotency key -> what it held, "" for nothing
