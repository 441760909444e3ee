// Names of the Redis keys of one mesh. scripts/lib/keys.lua makes the same names for the scripts.
import { keyPrefix } from "../../platform/redis/endpoint.js";

/** Key builder of one mesh; all keys share the hash tag `{tm:<mesh>}`, hence one cluster slot. */
export class RedisKeys {
  /** What every key starts with. */
  readonly prefix: string;
  /** String: "<index> <term> <index of the last entry that changed a task>" of what is applied. */
  readonly applied: string;
  /** Hash: the snapshot that is being loaded; while it is there, nothing is applied. */
  readonly restoring: string;
  /** Hash: the dump that is being read. */
  readonly dump: string;
  /** Pub/sub channel on which the applied index is published after each batch. */
  readonly appliedChannel: string;
  /** ZSET of every task by sequence. */
  readonly all: string;
  /** ZSET of scheduled tasks by the time they may run, in milliseconds. */
  readonly due: string;
  /** ZSET of every queue name seen, by name. */
  readonly queues: string;
  /** ZSET of the lanes that hold a pending task, by name; see `laneName`. */
  readonly lanes: string;
  /** ZSET of the tasks that block their concurrency key; see backlog-index.lua. */
  readonly keyOrder: string;
  /** ZSETs of tasks by sequence, one for each status but pending, whose tasks are in lanes. */
  readonly scheduled: string;
  readonly running: string;
  readonly completed: string;
  readonly dead: string;
  readonly cancelled: string;
  /** ZSETs of ended tasks by the time of their end, in milliseconds. */
  readonly endedCompleted: string;
  readonly endedDead: string;
  readonly endedCancelled: string;
  /** ZSET of unfinished tasks by their deadline, in milliseconds. */
  readonly deadlines: string;
  /** ZSET of tasks that have ended and that others wait for. */
  readonly settling: string;
  /** ZSET of completed tasks that other tasks still need, by sequence. */
  readonly held: string;
  /** ZSET of parents whose children are being released for retention. */
  readonly releasing: string;
  /** ZSET of tasks whose ancestors have an outdated count of their descendants; see descendants.lua. */
  readonly staleBranches: string;
  /** ZSET of idempotency keys by their expiry, in milliseconds. */
  readonly idempotentUntil: string;
  /** Stream of the changes of tasks, see event-record.ts. */
  readonly events: string;
  /** Hash: what is set in the mesh, and the entry that it is of, see settings-writer.ts. */
  readonly settings: string;

  constructor(mesh: string) {
    this.prefix = keyPrefix(mesh);
    this.applied = `${this.prefix}applied`;
    this.restoring = `${this.prefix}restoring`;
    this.dump = `${this.prefix}dump`;
    this.appliedChannel = this.applied;
    this.all = `${this.prefix}all`;
    this.due = `${this.prefix}due`;
    this.queues = `${this.prefix}queues`;
    this.lanes = `${this.prefix}lanes`;
    this.keyOrder = `${this.prefix}key-order`;
    this.scheduled = `${this.prefix}scheduled`;
    this.running = `${this.prefix}running`;
    this.completed = `${this.prefix}completed`;
    this.dead = `${this.prefix}dead`;
    this.cancelled = `${this.prefix}cancelled`;
    this.endedCompleted = `${this.prefix}ended:completed`;
    this.endedDead = `${this.prefix}ended:dead`;
    this.endedCancelled = `${this.prefix}ended:cancelled`;
    this.deadlines = `${this.prefix}deadlines`;
    this.settling = `${this.prefix}settling`;
    this.held = `${this.prefix}held`;
    this.releasing = `${this.prefix}releasing`;
    this.staleBranches = `${this.prefix}stale-branches`;
    this.idempotentUntil = `${this.prefix}idempotent-until`;
    this.events = `${this.prefix}events`;
    this.settings = `${this.prefix}settings`;
  }

  /** String: run state of a task, see run-state.ts. */
  task(id: string): string {
    return `${this.prefix}task:${id}`;
  }

  /** String: data of a task whose definition is stored without it. */
  data(id: string): string {
    return `${this.prefix}data:${id}`;
  }

  /** String: result of a task whose state is stored without it. */
  result(id: string): string {
    return `${this.prefix}result:${id}`;
  }

  /** String: "<fence> <percent>", how far an attempt has come. */
  progress(id: string): string {
    return `${this.prefix}progress:${id}`;
  }

  /** Stream: what the handlers of a task have written down, see log.lua. */
  log(id: string): string {
    return `${this.prefix}log:${id}`;
  }

  /** String: until when an idempotency key holds, and the task that it stands for. */
  idempotent(key: string): string {
    return `${this.prefix}idempotent:${key}`;
  }

  /** String: the task that holds a unique key, if it has not ended. */
  unique(key: string): string {
    return `${this.prefix}unique:${key}`;
  }

  /** ZSET by sequence: the children of a task. */
  children(id: string): string {
    return `${this.prefix}children:${id}`;
  }

  /** ZSET by the sequence of the submission: the tasks that a task has adopted; see adoption.lua. */
  adopted(id: string): string {
    return `${this.prefix}adopted:${id}`;
  }

  /** The two ZSETs of the tasks that wait for a task; see index_waits in options.lua. */
  dependents(id: string): readonly [string, string] {
    return [`${this.prefix}dependents:${id}`, `${this.prefix}dependents:${id}:failure`];
  }

  /** ZSET of status by how many tasks of a queue are in it; see counts.lua. */
  counts(queue: string): string {
    return `${this.prefix}counts:${queue}`;
  }

  /** ZSET by sequence: the pending tasks of one queue and priority. */
  lane(name: string): string {
    return `${this.prefix}pending:${name}`;
  }
}

/** Operations share the keys of idempotency, as which no client can name one: a control character is first. */
export function operationKey(operationId: string): string {
  return `\u0001${operationId}`;
}

/** Name of the lane of a queue and a priority; the priority first, as queue names are free text. */
export function laneName(queue: string, priority: number): string {
  return `${priority}:${queue}`;
}

/** Queue and priority of a lane's name. */
export function parseLaneName(name: string): { readonly queue: string; readonly priority: number } {
  const colon = name.indexOf(":");
  return { priority: Number(name.slice(0, colon)), queue: name.slice(colon + 1) };
}

// What each kind of key of a mesh holds, in words for people: `taskmesh redis` shows them.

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
    kind(own("steps:<id>"), "hash", "steps, waits and events of a task"),
    kind(keys.all, "zset", "every task, by sequence: the order of the log"),
    kind(keys.lanes, "zset", "lanes that hold a pending task"),
    kind(keys.lane("<priority>:<queue>"), "zset", "pending tasks of a lane, by sequence"),
    kind(
      own("backlog"),
      "zset",
      "pending tasks by lane, type, labels, concurrency key and sequence",
    ),
    kind(own("backlog:applied"), "string", "the last log index that the backlog index reflects"),
    kind(
      own("backlog:rebuild"),
      "hash",
      "progress of rebuilding the backlog index after an upgrade",
    ),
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
    kind(
      own("dependents:<id>:failure"),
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
