// Describes each kind of Redis key of a mesh, for `taskmesh redis`.
import { RedisKeys } from "./keys.js";

export interface KeyKind {
  /** The key, with its variable parts in angle brackets. */
  readonly key: string;
  readonly type: "string" | "hash" | "list" | "set" | "zset" | "stream" | "channel";
  readonly holds: string;
}

const KINDS: readonly (readonly [name: string, type: KeyKind["type"], holds: string])[] = [
  [
    "applied",
    "string",
    "applied log position: index, term and the last index that changed a task; written atomically with the tasks",
  ],
  ["task:<id>", "string", "run state of a task, packed: `taskmesh redis task ID` reads it"],
  ["data:<id>", "string", "large task data, as JSON"],
  ["result:<id>", "string", "large task result, as JSON"],
  ["progress:<id>", "string", "fence and progress of the running attempt"],
  ["log:<id>", "stream", "log lines of a task, limited in size"],
  ["steps:<id>", "hash", "steps, waits and events of a task"],
  ["all", "zset", "every task, by sequence: the order of the log"],
  ["ledger", "zset", "expected sizes of the other keys, to detect lost data"],
  ["lanes", "zset", "lanes that hold a pending task"],
  ["pending:<priority>:<queue>", "zset", "pending tasks of a lane, by sequence"],
  ["backlog", "zset", "pending tasks by lane, type, labels, concurrency key and sequence"],
  ["backlog:applied", "string", "the last log index that the backlog index reflects"],
  ["backlog:rebuild", "hash", "progress of rebuilding the backlog index after an upgrade"],
  ["key-order", "zset", "unfinished tasks that have a concurrency key, by queue, key and sequence"],
  ["scheduled", "zset", "tasks waiting for a start time or dependencies, by sequence"],
  ["due", "zset", "scheduled tasks by the time they may run, in milliseconds"],
  ["running", "zset", "running tasks, by sequence"],
  ["completed", "zset", "completed tasks, by sequence"],
  ["dead", "zset", "dead letters, by sequence"],
  ["cancelled", "zset", "cancelled tasks, by sequence"],
  ["ended:completed", "zset", "completed tasks by finish time, used for retention"],
  ["ended:dead", "zset", "dead letters by finish time"],
  ["ended:cancelled", "zset", "cancelled tasks by finish time"],
  ["ended:<status>:own", "zset", "finished tasks that have their own age limit, by expiry"],
  ["ended:<status>:queue:<queue>", "zset", "finished tasks of a queue that limits their number"],
  ["queues", "zset", "names of the queues that were seen"],
  ["counts:<queue>", "zset", "how many tasks of a queue are in each status"],
  ["deadlines", "zset", "unfinished tasks by their deadline, in milliseconds"],
  [
    "idempotent:<key>",
    "string",
    "expiry and task of an idempotency key, the results of an operation or session, or a variable",
  ],
  ["idempotent-until", "zset", "idempotency keys by expiry time"],
  ["variables", "zset", "keys of the variables of queues and tasks"],
  ["variable-counts", "zset", "how many variables each queue has"],
  ["variable-bytes", "zset", "the size of each queue's variables"],
  ["listed", "zset", "listed tasks by queue, state and order, and by the parent that they block"],
  ["unique:<key>", "string", "the unfinished task that has a unique key"],
  ["debouncing:<key>", "zset", "tasks of a debounce key that can still run"],
  ["keyed:<kind>:<key>", "zset", "all tasks with a unique or debounce key, by sequence"],
  ["dependents:<id>", "zset", "tasks that depend on a task, by sequence"],
  [
    "dependents:<id>:failure",
    "zset",
    "dependents with over 100 dependencies that only its failure affects",
  ],
  ["children:<id>", "zset", "children of a task, by sequence"],
  ["adopted:<id>", "zset", "tasks that stand for children of a task, by sequence"],
  ["held", "zset", "completed tasks that other tasks still need, by sequence"],
  ["releasing", "zset", "parents whose children are being released for retention"],
  ["stale-branches", "zset", "tasks whose ancestors have yet to count their descendants"],
  ["noticed", "zset", "tasks with a replay notice, by its time"],
  ["settling", "zset", "finished tasks whose dependents have not been updated yet"],
  ["events", "stream", "task changes for resuming watchers, limited in length"],
  ["large-events", "zset", "large records of the events, which are limited in total size"],
  ["history", "hash", "sizes and log position of the statistics history"],
  ["history:<step>:<time>", "hash", "one step of statistics, by queue and type"],
  ["erased", "string", "the time up to which deleted tasks are erased"],
  ["settings", "hash", "mesh settings, for recovery if all disks are lost"],
  ["applied", "channel", "publishes the applied index after each batch"],
  ["restoring", "hash", "a snapshot that is being loaded; nothing is applied meanwhile"],
  // These exist only during an audit or a snapshot.
  ["counting", "hash", "progress of a task count audit"],
  ["counting:tasks", "hash", "the audit's counts, by status and queue"],
  ["dump", "hash", "a snapshot that is being read"],
  ["dump:images", "list", "task states at the start of the snapshot"],
  ["dump:data", "hash", "data of tasks removed since the snapshot started"],
  ["dump:keys", "hash", "idempotency keys at the start of the snapshot"],
];

/** Every kind of key that the queue has in Redis, in documentation order. */
export function queueKeyKinds(mesh: string): readonly KeyKind[] {
  const { prefix } = new RedisKeys(mesh);
  return KINDS.map(([name, type, holds]) => ({ key: prefix + name, type, holds }));
}
