// Describes each kind of Redis key of a mesh, for `taskmesh redis`.
import { RedisKeys } from "./keys.js";

export interface KeyKind {
  /** The key, with its variable parts in angle brackets. */
  readonly key: string;
  readonly type: "string" | "hash" | "list" | "set" | "zset" | "stream" | "channel";
  readonly holds: string;
}

/** Every kind of key that the queue has in Redis, in documentation order. */
export function queueKeyKinds(mesh: string): readonly KeyKind[] {
  const keys = new RedisKeys(mesh);
  const prefixed = (name: string): string => `${keys.prefix}${name}`;
  return [
    kind(
      keys.applied,
      "string",
      "applied log position: index, term and the last index that changed a task; written atomically with the tasks",
    ),
    kind(
      keys.task("<id>"),
      "string",
      "run state of a task, packed: `taskmesh redis task ID` reads it",
    ),
    kind(keys.data("<id>"), "string", "large task data, as JSON"),
    kind(keys.result("<id>"), "string", "large task result, as JSON"),
    kind(keys.progress("<id>"), "string", "fence and progress of the running attempt"),
    kind(keys.log("<id>"), "stream", "log lines of a task, limited in size"),
    kind(prefixed("steps:<id>"), "hash", "steps, waits and events of a task"),
    kind(keys.all, "zset", "every task, by sequence: the order of the log"),
    kind(keys.lanes, "zset", "lanes that hold a pending task"),
    kind(keys.lane("<priority>:<queue>"), "zset", "pending tasks of a lane, by sequence"),
    ...backlogKeyKinds(prefixed),
    kind(
      keys.keyOrder,
      "zset",
      "unfinished tasks that have a concurrency key, by queue, key and sequence",
    ),
    kind(keys.scheduled, "zset", "tasks waiting for a start time or dependencies, by sequence"),
    kind(keys.due, "zset", "scheduled tasks by the time they may run, in milliseconds"),
    kind(keys.running, "zset", "running tasks, by sequence"),
    kind(keys.completed, "zset", "completed tasks, by sequence"),
    kind(keys.dead, "zset", "dead letters, by sequence"),
    kind(keys.cancelled, "zset", "cancelled tasks, by sequence"),
    kind(keys.endedCompleted, "zset", "completed tasks by finish time, used for retention"),
    kind(keys.endedDead, "zset", "dead letters by finish time"),
    kind(keys.endedCancelled, "zset", "cancelled tasks by finish time"),
    kind(
      prefixed("ended:<status>:own"),
      "zset",
      "finished tasks that have their own age limit, by expiry",
    ),
    kind(
      prefixed("ended:<status>:queue:<queue>"),
      "zset",
      "finished tasks of a queue that limits their number",
    ),
    kind(keys.queues, "zset", "names of the queues that were seen"),
    kind(keys.counts("<queue>"), "zset", "how many tasks of a queue are in each status"),
    kind(keys.deadlines, "zset", "unfinished tasks by their deadline, in milliseconds"),
    kind(
      keys.idempotent("<key>"),
      "string",
      "expiry and task of an idempotency key, the results of an operation or session, or a variable",
    ),
    kind(keys.idempotentUntil, "zset", "idempotency keys by expiry time"),
    ...transactionKeyKinds(prefixed),
    kind(keys.unique("<key>"), "string", "the unfinished task that has a unique key"),
    kind(prefixed("debouncing:<key>"), "zset", "tasks of a debounce key that can still run"),
    kind(
      prefixed("keyed:<kind>:<key>"),
      "zset",
      "all tasks with a unique or debounce key, by sequence",
    ),
    kind(prefixed("dependents:<id>"), "zset", "tasks that depend on a task, by sequence"),
    kind(
      prefixed("dependents:<id>:failure"),
      "zset",
      "dependents with over 100 dependencies that only its failure affects",
    ),
    kind(keys.children("<id>"), "zset", "children of a task, by sequence"),
    kind(keys.adopted("<id>"), "zset", "tasks that stand for children of a task, by sequence"),
    kind(keys.held, "zset", "completed tasks that other tasks still need, by sequence"),
    kind(keys.releasing, "zset", "parents whose children are being released for retention"),
    kind(keys.staleBranches, "zset", "tasks whose ancestors have yet to count their descendants"),
    kind(keys.settling, "zset", "finished tasks whose dependents have not been updated yet"),
    kind(keys.events, "stream", "task changes for resuming watchers, limited in length"),
    kind(
      prefixed("large-events"),
      "zset",
      "large records of the events, which are limited in total size",
    ),
    ...historyKeyKinds(prefixed),
    kind(keys.erased, "string", "the time up to which deleted tasks are erased"),
    kind(keys.settings, "hash", "mesh settings, for recovery if all disks are lost"),
    kind(keys.appliedChannel, "channel", "publishes the applied index after each batch"),
    kind(keys.restoring, "hash", "a snapshot that is being loaded; nothing is applied meanwhile"),
    ...temporaryKeyKinds(prefixed),
  ];
}

function backlogKeyKinds(prefixed: (name: string) => string): KeyKind[] {
  return [
    kind(
      prefixed("backlog"),
      "zset",
      "pending tasks by lane, type, labels, concurrency key and sequence",
    ),
    kind(
      prefixed("backlog:applied"),
      "string",
      "the last log index that the backlog index reflects",
    ),
    kind(
      prefixed("backlog:rebuild"),
      "hash",
      "progress of rebuilding the backlog index after an upgrade",
    ),
  ];
}

function transactionKeyKinds(prefixed: (name: string) => string): KeyKind[] {
  return [
    kind(prefixed("variables"), "zset", "keys of the variables of queues and tasks"),
    kind(prefixed("variable-counts"), "zset", "how many variables each queue has"),
    kind(prefixed("variable-bytes"), "zset", "the size of each queue's variables"),
    kind(
      prefixed("listed"),
      "zset",
      "listed tasks by queue, state and order, and by the parent that they block",
    ),
  ];
}

function historyKeyKinds(prefixed: (name: string) => string): KeyKind[] {
  return [
    kind(prefixed("history"), "hash", "sizes and log position of the statistics history"),
    kind(prefixed("history:<step>:<time>"), "hash", "one step of statistics, by queue and type"),
  ];
}

/** The keys that exist only during an audit or a snapshot. */
function temporaryKeyKinds(prefixed: (name: string) => string): KeyKind[] {
  return [
    kind(prefixed("counting"), "hash", "progress of a task count audit"),
    kind(prefixed("counting:tasks"), "hash", "the audit's counts, by status and queue"),
    kind(prefixed("dump"), "hash", "a snapshot that is being read"),
    kind(prefixed("dump:images"), "list", "task states at the start of the snapshot"),
    kind(prefixed("dump:data"), "hash", "data of tasks removed since the snapshot started"),
    kind(prefixed("dump:keys"), "hash", "idempotency keys at the start of the snapshot"),
  ];
}

function kind(key: string, type: KeyKind["type"], holds: string): KeyKind {
  return { key, type, holds };
}
