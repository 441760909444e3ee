// The one table of the kinds of Redis keys. keys.ts derives the names for TypeScript from it, and key-macros.ts derives
// the names for Lua, what the ledger guards and what a restore deletes. `taskmesh redis` prints it.
import { keyPrefix } from "../../platform/redis/endpoint.js";

interface KeyRole {
  /**
   * How ledger.lua detects a loss: by the key's recorded size, or by the sorted set that lists the keys of this kind.
   * Every key that holds queue state has a guard.
   */
  readonly guard?: "size" | "all" | "idempotentUntil";
  /** When restore-clear.lua deletes the key. A key of a task is also deleted when the task is removed. */
  readonly cleared: "always" | "with its task" | "if of the wrong type" | "never";
}

export interface KeyKind<Name extends string = string> extends KeyRole {
  /** Follows the mesh's prefix, with variable parts in angle brackets. Names that are equal through the first colon share a role. */
  readonly name: Name;
  readonly type: "string" | "hash" | "list" | "set" | "zset" | "stream" | "channel";
  readonly holds: string;
}

const TASK_RECORD: KeyRole = { guard: "all", cleared: "with its task" };
const TASK_PART: KeyRole = { guard: "size", cleared: "with its task" };
/** Written outside the log, so a rebuild cannot bring it back. */
const TASK_OUTPUT: KeyRole = { cleared: "with its task" };
const KEPT_KEY: KeyRole = { guard: "idempotentUntil", cleared: "always" };
const INDEX: KeyRole = { guard: "size", cleared: "always" };
/** A snapshot has only the names that its tasks use. */
const NAMES: KeyRole = { guard: "size", cleared: "if of the wrong type" };
/** Not in snapshots. Each event record names the one before it, so a reader detects a gap. */
const HISTORY: KeyRole = { cleared: "if of the wrong type" };
/** The progress of an index, an audit or a snapshot. */
const BOOKKEEPING: KeyRole = { cleared: "always" };
/** Maintained by its own scripts. */
const SEPARATE: KeyRole = { cleared: "never" };

function kind<Name extends string>(
  name: Name,
  type: KeyKind["type"],
  role: KeyRole,
  holds: string,
): KeyKind<Name> {
  return { name, type, holds, ...role };
}

/** In documentation order. In Lua, `keyOrder` is `KEY.KEY_ORDER`. */
// prettier-ignore
export const KEY_KINDS = {
  /** See applied.lua. */
  applied: kind("applied", "string", SEPARATE, "applied log position: index, term and the last index that changed a task; written atomically with the tasks"),
  state: kind("task:<id>", "string", TASK_RECORD, "run state of a task, packed: `taskmesh redis task ID` reads it"),
  data: kind("data:<id>", "string", TASK_PART, "large task data, as JSON"),
  resultOf: kind("result:<id>", "string", TASK_PART, "large task result, as JSON"),
  /** "<fence> <percent>"; see progress.lua. */
  progress: kind("progress:<id>", "string", TASK_OUTPUT, "fence and progress of the running attempt"),
  log: kind("log:<id>", "stream", TASK_OUTPUT, "log lines of a task, limited in size"),
  /** See streams.lua. */
  stream: kind("stream:<id>", "stream", TASK_OUTPUT, "live output of a task and its descendants, limited in size"),
  streamHead: kind("stream-head:<id>", "string", TASK_OUTPUT, "size and last status of that stream"),
  streaming: kind("streaming", "zset", BOOKKEEPING, "unfinished tasks that have a stream"),
  streamsLost: kind("streams-lost", "string", SEPARATE, "the log index up to which live output may have been lost"),
  streamsChannel: kind("streams", "channel", SEPARATE, "publishes the IDs of the tasks whose stream has grown"),
  steps: kind("steps:<id>", "hash", TASK_PART, "steps, waits and events of a task"),
  all: kind("all", "zset", INDEX, "every task, by sequence: the order of the log"),
  ledger: kind("ledger", "zset", SEPARATE, "expected sizes of the other keys, to detect lost data"),
  lanes: kind("lanes", "zset", INDEX, "lanes that hold a pending task"),
  pendingIn: kind("pending:<priority>:<queue>", "zset", INDEX, "pending tasks of a lane, by sequence"),
  /** See backlog-index.lua. */
  backlog: kind("backlog", "zset", INDEX, "pending tasks by lane, type, labels, concurrency key and sequence"),
  backlogApplied: kind("backlog:applied", "string", BOOKKEEPING, "the last log index that the backlog index reflects"),
  conversion: kind("backlog:rebuild", "hash", BOOKKEEPING, "progress of converting the data of an earlier release"),
  keyOrder: kind("key-order", "zset", INDEX, "tasks that block their concurrency key if it is ordered, by queue, key and sequence"),
  scheduled: kind("scheduled", "zset", INDEX, "tasks waiting for a start time or dependencies, by sequence"),
  due: kind("due", "zset", INDEX, "scheduled tasks by the time they may run, in milliseconds"),
  running: kind("running", "zset", INDEX, "running tasks, by sequence"),
  completed: kind("completed", "zset", INDEX, "completed tasks, by sequence"),
  dead: kind("dead", "zset", INDEX, "dead letters, by sequence"),
  cancelled: kind("cancelled", "zset", INDEX, "cancelled tasks, by sequence"),
  endedCompleted: kind("ended:completed", "zset", INDEX, "completed tasks by finish time, used for retention"),
  endedDead: kind("ended:dead", "zset", INDEX, "dead letters by finish time"),
  endedCancelled: kind("ended:cancelled", "zset", INDEX, "cancelled tasks by finish time"),
  endedOwn: kind("ended:<status>:own", "zset", INDEX, "finished tasks that have their own age limit, by expiry"),
  endedIn: kind("ended:<status>:queue:<queue>", "zset", INDEX, "finished tasks of a queue that limits their number"),
  queues: kind("queues", "zset", NAMES, "names of the queues that are listed"),
  queuesUsed: kind("queues:used", "zset", BOOKKEEPING, "listed queues by the time of their last known use"),
  counts: kind("counts:<queue>", "zset", INDEX, "how many tasks of a queue are in each status"),
  deadlines: kind("deadlines", "zset", INDEX, "unfinished tasks by their deadline, in milliseconds"),
  idempotent: kind("idempotent:<key>", "string", KEPT_KEY, "expiry and task of an idempotency key, the results of an operation or session, or a variable"),
  idempotentUntil: kind("idempotent-until", "zset", INDEX, "idempotency keys by expiry time"),
  variables: kind("variables", "zset", INDEX, "keys of the variables of queues and tasks"),
  variableCounts: kind("variable-counts", "zset", INDEX, "how many variables each queue has"),
  variableBytes: kind("variable-bytes", "zset", INDEX, "the size of each queue's variables"),
  listed: kind("listed", "zset", INDEX, "listed tasks by queue, state and order, and by the parent that they block"),
  /** See listed-keys.lua. */
  listedKeys: kind("listed-keys", "hash", INDEX, "listed tasks by unique key, one per key; they are not in the two indexes of unique keys below"),
  unique: kind("unique:<key>", "string", INDEX, "the unfinished task that has a unique key"),
  debouncing: kind("debouncing:<key>", "zset", INDEX, "tasks of a debounce key that can still run"),
  keyed: kind("keyed:<kind>:<key>", "zset", INDEX, "all tasks with a unique or debounce key, by sequence"),
  dependents: kind("dependents:<id>", "zset", INDEX, "tasks that depend on a task, by sequence"),
  failureDependents: kind("dependents:<id>:failure", "zset", INDEX, "dependents with over 100 dependencies that only its failure affects"),
  childrenOf: kind("children:<id>", "zset", INDEX, "children of a task, by sequence"),
  adopted: kind("adopted:<id>", "zset", TASK_PART, "tasks that stand for children of a task, by sequence"),
  /** Only audits read it, and that of release 0.7 requires it. */
  held: kind("held", "zset", INDEX, "completed tasks that other tasks still need, by sequence"),
  /** "<parent> <its sequence>", by the sequence of its first held child. */
  releasing: kind("releasing", "zset", INDEX, "parents whose children are being released for retention"),
  /** The score is 0 if the branch is counted as closed; see descendants.lua. */
  staleBranches: kind("stale-branches", "zset", INDEX, "tasks whose ancestors have yet to count their descendants"),
  unswept: kind("unswept", "zset", INDEX, "failed or retried tasks whose bound children have yet to be cancelled or continued"),
  deadHeads: kind("dead-heads", "zset", INDEX, "dead tasks that hold their ordered key, by sequence"),
  noticed: kind("noticed", "zset", INDEX, "tasks with a replay notice; only release 0.6 and earlier added to it"),
  /** The score is 1 if the task is completed. */
  settling: kind("settling", "zset", INDEX, "finished tasks whose dependents have not been updated yet"),
  events: kind("events", "stream", HISTORY, "task changes for resuming watchers, limited in length"),
  /** Their IDs, by cumulative size. */
  largeEvents: kind("large-events", "zset", HISTORY, "large records of the events, which are limited in total size"),
  /** Each has the ID of its change. */
  eventResults: kind("event-results", "stream", HISTORY, "large results that the events refer to, limited in total size"),
  eventResultSizes: kind("event-result-sizes", "zset", HISTORY, "IDs of those results, by cumulative size"),
  history: kind("history", "hash", SEPARATE, "sizes and log position of the statistics history"),
  historyStep: kind("history:<step>:<time>", "hash", SEPARATE, "one step of statistics, by queue and type"),
  erased: kind("erased", "string", SEPARATE, "the time up to which deleted tasks are erased"),
  settings: kind("settings", "hash", SEPARATE, "mesh settings, for recovery if all disks are lost"),
  appliedChannel: kind("applied", "channel", SEPARATE, "publishes the applied index after each batch"),
  restoring: kind("restoring", "hash", SEPARATE, "a snapshot that is being loaded; nothing is applied meanwhile"),
  counting: kind("counting", "hash", BOOKKEEPING, "progress of a task count audit"),
  /** The fields are "<status>:<queue>". */
  counted: kind("counting:tasks", "hash", BOOKKEEPING, "the audit's counts, by status and queue"),
  dump: kind("dump", "hash", BOOKKEEPING, "a snapshot that is being read"),
  /** ID, state, ID, state and so on; see before-images.lua. */
  dumpImages: kind("dump:images", "list", BOOKKEEPING, "task states at the start of the snapshot"),
  dumpData: kind("dump:data", "hash", BOOKKEEPING, "data of tasks removed since the snapshot started"),
  /** The value is "" if the key did not exist. */
  dumpKeys: kind("dump:keys", "hash", BOOKKEEPING, "idempotency keys at the start of the snapshot"),
};

/** The name up to its first variable part, or the whole name if it has none. */
export function fixedPartOf({ name }: KeyKind): string {
  return name.replace(/<.*/, "");
}

export type DescribedKey = Pick<KeyKind, "type" | "holds"> & { readonly key: string };

/** Every kind of key that the queue has in Redis, with the mesh's prefix. */
export function queueKeyKinds(mesh: string): readonly DescribedKey[] {
  return Object.values(KEY_KINDS).map(({ name, type, holds }) => ({
    key: keyPrefix(mesh) + name,
    type,
    holds,
  }));
}
