// What each kind of key of a mesh holds, in words for people: `taskmesh redis` shows them.
import { RedisKeys } from "./keys.js";

export interface KeyKind {
  /** The key, with what varies in angle brackets. */
  readonly key: string;
  readonly type: "string" | "hash" | "list" | "set" | "zset" | "stream" | "channel";
  readonly holds: string;
}

/** Every kind of key that the queue has in Redis, in the order in which one would explain them. */
export function queueKeyKinds(mesh: string): readonly KeyKind[] {
  const keys = new RedisKeys(mesh);
  const own = (name: string): string => `${keys.prefix}${name}`;
  const kind = (key: string, type: KeyKind["type"], holds: string): KeyKind => ({
    key,
    type,
    holds,
  });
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
    kind(keys.all, "zset", "every task, by sequence: the order of the log"),
    kind(keys.lanes, "zset", "lanes that hold a pending task"),
    kind(keys.lane("<priority>:<queue>"), "zset", "pending tasks of a lane, by sequence"),
    kind(keys.scheduled, "zset", "tasks waiting for a start time or dependencies, by sequence"),
    kind(keys.due, "zset", "scheduled tasks by the time they may run, in milliseconds"),
    kind(keys.running, "zset", "running tasks, by sequence"),
    kind(keys.completed, "zset", "completed tasks, by sequence"),
    kind(keys.dead, "zset", "dead letters, by sequence"),
    kind(keys.cancelled, "zset", "cancelled tasks, by sequence"),
    kind(keys.endedCompleted, "zset", "completed tasks by finish time, used for retention"),
    kind(keys.endedDead, "zset", "dead letters by finish time"),
    kind(keys.endedCancelled, "zset", "cancelled tasks by finish time"),
    kind(keys.queues, "zset", "names of the queues that were seen"),
    kind(keys.counts("<queue>"), "zset", "how many tasks of a queue are in each status"),
    kind(keys.deadlines, "zset", "unfinished tasks by their deadline, in milliseconds"),
    kind(
      keys.idempotent("<key>"),
      "string",
      "expiry and task of an idempotency key, or the result of an operation",
    ),
    kind(keys.idempotentUntil, "zset", "idempotency keys by expiry time"),
    kind(keys.unique("<key>"), "string", "the unfinished task that has a unique key"),
    kind(own("dependents:<id>"), "zset", "tasks that depend on a task, by sequence"),
    kind(keys.settling, "zset", "finished tasks whose dependents have not been updated yet"),
    kind(keys.events, "stream", "task changes for resuming watchers, limited in length"),
    kind(keys.settings, "hash", "mesh settings, for recovery if all disks are lost"),
    kind(keys.appliedChannel, "channel", "publishes the applied index after each batch"),
    kind(keys.restoring, "hash", "a snapshot that is being loaded; nothing is applied meanwhile"),
    kind(own("counting"), "hash", "progress of a task count audit"),
    kind(own("counting:tasks"), "hash", "the audit's counts, by status and queue"),
    kind(own("dump"), "hash", "a snapshot that is being read"),
    kind(own("dump:images"), "list", "task states at the start of the snapshot"),
    kind(own("dump:data"), "hash", "data of tasks removed since the snapshot started"),
    kind(own("dump:keys"), "hash", "idempotency keys at the start of the snapshot"),
  ];
}
