-- The key names of one mesh. keys.ts builds the same names for readers. KEYS[1] is the mesh's prefix
-- "{tm:<mesh>}:". Names are derived from it instead of being passed in, because a batch touches thousands of
-- tasks. The prefix's hash tag puts all keys in one slot, so Redis Cluster runs these scripts on the node that
-- holds them all. The prefix itself must never be a key: because it is missing, a shard that is migrating the
-- slot replies ASK instead of running a script on some of the keys.
--- @defines KEY, PREFIX, VARIABLE_MARK

local PREFIX = KEYS[1]
local VARIABLE_MARK = "\5" -- starts the kept key of a variable, and separates its parts; see variableKey in keys.ts
local KEY = {
  APPLIED = PREFIX .. "applied",
  STATE = PREFIX .. "task:",
  DATA = PREFIX .. "data:",
  RESULT_OF = PREFIX .. "result:",
  PROGRESS = PREFIX .. "progress:", -- "<fence> <percent>", see progress.lua
  LOG = PREFIX .. "log:", -- stream of a task's log lines, see log.lua
  STEPS = PREFIX .. "steps:", -- hash of a task's steps and events, see steps.lua
  ALL = PREFIX .. "all",
  DUE = PREFIX .. "due",
  QUEUES = PREFIX .. "queues",
  LANES = PREFIX .. "lanes", -- each "<priority>:<queue>" that has pending tasks
  PENDING_IN = PREFIX .. "pending:",
  BACKLOG = PREFIX .. "backlog", -- see backlog-index.lua
  KEY_ORDER = PREFIX .. "key-order", -- see backlog-index.lua
  BACKLOG_APPLIED = PREFIX .. "backlog:applied", -- the last entry that maintained BACKLOG
  BACKLOG_REBUILD = PREFIX .. "backlog:rebuild", -- hash: the position of a rebuild
  COUNTS = PREFIX .. "counts:",
  IDEMPOTENT = PREFIX .. "idempotent:",
  IDEMPOTENT_UNTIL = PREFIX .. "idempotent-until",
  VARIABLES = PREFIX .. "variables", -- the IDEMPOTENT keys that are variables, in byte order
  -- Per queue, as scores: the number of its variables, and their size
  VARIABLE_COUNTS = PREFIX .. "variable-counts",
  VARIABLE_BYTES = PREFIX .. "variable-bytes",
  LISTED = PREFIX .. "listed", -- see listing.lua
  DEADLINES = PREFIX .. "deadlines", -- unfinished tasks, by deadline
  UNIQUE = PREFIX .. "unique:", -- per unique key: the task that holds it
  DEBOUNCING = PREFIX .. "debouncing:", -- per debounce key: its tasks that can still run, by sequence
  KEYED = PREFIX .. "keyed:", -- per "unique:<key>" and "debounce:<key>": all its tasks, by sequence
  DEPENDENTS = PREFIX .. "dependents:", -- per task: the tasks that wait for it, by sequence
  SETTLING = PREFIX .. "settling", -- finished tasks with waiting dependents; score 1 if completed
  CHILDREN_OF = PREFIX .. "children:", -- per task: its children, by sequence
  ADOPTED = PREFIX .. "adopted:", -- per task: the tasks that it links to, see steps.lua
  HELD = PREFIX .. "held", -- completed tasks that others need, by sequence; older releases audit it
  RELEASING = PREFIX .. "releasing", -- "<parent> <its sequence>", by the sequence of its first held child
  -- Tasks whose ancestors have an outdated count of their branch; 0: it is counted as closed
  STALE_BRANCHES = PREFIX .. "stale-branches",
  NOTICED = PREFIX .. "noticed", -- tasks with a replay notice, by its time; see steps.lua
  EVENTS = PREFIX .. "events",
  LARGE_EVENTS = PREFIX .. "large-events", -- IDs of large records of EVENTS, by their cumulative size
  -- Hash: the audit that is counting tasks, and the sequence it has reached. See counting-next.lua.
  COUNTING = PREFIX .. "counting",
  COUNTED = PREFIX .. "counting:tasks", -- hash: "<status>:<queue>" -> count so far
  -- Hash: the snapshot being loaded. No entry may be applied while this key exists.
  RESTORING = PREFIX .. "restoring",
  -- Hash: schedules, queues and drained nodes, with the log index they reflect. See settings.lua.
  SETTINGS = PREFIX .. "settings",
  -- Hash: the dump in progress, which keeps before-images of unread data. See before-images.lua.
  DUMP = PREFIX .. "dump",
  DUMP_IMAGES = PREFIX .. "dump:images", -- list: id, state, id, state, …
  DUMP_DATA = PREFIX .. "dump:data", -- hash: id -> data of a task that was removed
  DUMP_KEYS = PREFIX .. "dump:keys", -- hash: idempotency key -> previous value, "" for none
  LEDGER = PREFIX .. "ledger", -- see ledger.lua
}
--- @include "ledger.lua"
