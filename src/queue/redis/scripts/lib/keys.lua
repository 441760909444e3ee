-- The key names of one mesh. keys.ts builds the same names for readers. KEYS[1] is the mesh's prefix
-- "{tm:<mesh>}:". Names are derived from it instead of being passed in, because a batch touches thousands of
-- tasks. The prefix's hash tag puts all keys in one slot, so Redis Cluster runs these scripts on the node that
-- holds them all. The prefix itself must never be a key: because it is missing, a shard that is migrating the
-- slot replies ASK instead of running a script on some of the keys.
local PREFIX = KEYS[1]
local APPLIED = PREFIX .. "applied"
local STATE = PREFIX .. "task:"
local DATA = PREFIX .. "data:"
local RESULT_OF = PREFIX .. "result:"
local PROGRESS = PREFIX .. "progress:" -- "<fence> <percent>", see progress.lua
local LOG = PREFIX .. "log:" -- stream of a task's log lines, see log.lua
local STEPS = PREFIX .. "steps:" -- hash of a task's steps and events, see steps.lua
local ALL = PREFIX .. "all"
local DUE = PREFIX .. "due"
local QUEUES = PREFIX .. "queues"
local LANES = PREFIX .. "lanes" -- each "<priority>:<queue>" that has pending tasks
local PENDING_IN = PREFIX .. "pending:"
local BACKLOG, KEY_ORDER = PREFIX .. "backlog", PREFIX .. "key-order" -- see backlog-index.lua
local BACKLOG_APPLIED = PREFIX .. "backlog:applied" -- the last entry that maintained BACKLOG
local BACKLOG_REBUILD = PREFIX .. "backlog:rebuild" -- hash: the position of a rebuild
local COUNTS = PREFIX .. "counts:"
local IDEMPOTENT = PREFIX .. "idempotent:"
local IDEMPOTENT_UNTIL = PREFIX .. "idempotent-until"
local VARIABLES = PREFIX .. "variables" -- the IDEMPOTENT keys that are variables, in byte order
local VARIABLE_MARK = "\5" -- starts such a key, and separates its parts; see variableKey in keys.ts
-- Per queue, as scores: the number of its variables, and their size
local VARIABLE_COUNTS, VARIABLE_BYTES = PREFIX .. "variable-counts", PREFIX .. "variable-bytes"
local LISTED = PREFIX .. "listed" -- see listing.lua
local DEADLINES = PREFIX .. "deadlines" -- unfinished tasks, by deadline
local UNIQUE = PREFIX .. "unique:" -- per unique key: the task that holds it
local DEBOUNCING = PREFIX .. "debouncing:" -- per debounce key: its tasks that can still run, by sequence
local KEYED = PREFIX .. "keyed:" -- per "unique:<key>" and "debounce:<key>": all its tasks, by sequence
local DEPENDENTS = PREFIX .. "dependents:" -- per task: the tasks that wait for it, by sequence
local SETTLING = PREFIX .. "settling" -- finished tasks with waiting dependents; score 1 if completed
local CHILDREN_OF = PREFIX .. "children:" -- per task: its children, by sequence
local ADOPTED = PREFIX .. "adopted:" -- per task: the tasks that it links to, see steps.lua
local HELD = PREFIX .. "held" -- completed tasks that others need, by sequence; older releases audit it
local RELEASING = PREFIX .. "releasing" -- "<parent> <its sequence>", by the sequence of its first held child
-- Tasks whose ancestors have an outdated count of their branch; 0: it is counted as closed
local STALE_BRANCHES = PREFIX .. "stale-branches"
local NOTICED = PREFIX .. "noticed" -- tasks with a replay notice, by its time; see steps.lua
local EVENTS = PREFIX .. "events"
local LARGE_EVENTS = PREFIX .. "large-events" -- IDs of large records of EVENTS, by their cumulative size
-- Hash: the audit that is counting tasks, and the sequence it has reached. See counting-next.lua.
local COUNTING = PREFIX .. "counting"
local COUNTED = PREFIX .. "counting:tasks" -- hash: "<status>:<queue>" -> count so far
-- Hash: the snapshot being loaded. No entry may be applied while this key exists.
local RESTORING = PREFIX .. "restoring"
-- Hash: schedules, queues and drained nodes, with the log index they reflect. See settings.lua.
local SETTINGS = PREFIX .. "settings"
-- Hash: the dump in progress, which keeps before-images of unread data. See before-images.lua.
local DUMP = PREFIX .. "dump"
local DUMP_IMAGES = PREFIX .. "dump:images" -- list: id, state, id, state, …
local DUMP_DATA = PREFIX .. "dump:data" -- hash: id -> data of a task that was removed
local DUMP_KEYS = PREFIX .. "dump:keys" -- hash: idempotency key -> previous value, "" for none
--- @include "ledger.lua"
