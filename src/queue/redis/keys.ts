// The names of a mesh's Redis keys. scripts/lib/keys.lua builds the same names for the scripts.
import { keyPrefix } from "../../platform/redis/endpoint.js";

/** Builds a mesh's keys. They all share the hash tag `{tm:<mesh>}`, and so one cluster slot. */
export class RedisKeys {
  /** The common prefix of all keys. */
  readonly prefix: string;
  /** String: the applied log position. See applied-value.ts. */
  readonly applied: string;
  /** Hash: the restore in progress. Nothing is applied while it exists. */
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
  /** ZSETs of tasks by sequence, one per status. Pending tasks are in lanes instead. */
  readonly scheduled: string;
  readonly running: string;
  readonly completed: string;
  readonly dead: string;
  readonly cancelled: string;
  /** ZSETs of finished tasks by finish time, in milliseconds. */
  readonly endedCompleted: string;
  readonly endedDead: string;
  readonly endedCancelled: string;
  /** ZSET of unfinished tasks by their deadline, in milliseconds. */
  readonly deadlines: string;
  /** ZSET of finished tasks whose dependents have not been updated yet. */
  readonly settling: string;
  /** Tasks with a replay notice, by its time. */
  readonly noticed: string;
  /** ZSET of completed tasks that other tasks still need, by sequence. */
  readonly held: string;
  /** ZSET of parents whose children are being released for retention. */
  readonly releasing: string;
  /** ZSET of tasks whose ancestors have an outdated count of their descendants; see descendants.lua. */
  readonly staleBranches: string;
  /** ZSET of idempotency keys by their expiry, in milliseconds. */
  readonly idempotentUntil: string;
  /** Stream of task changes. See event-record.ts. */
  readonly events: string;
  /** String: the log time up to which deleted tasks are erased. See erasure.ts. */
  readonly erased: string;
  /** Hash: a copy of the mesh's settings, and its log index. See background-writes.ts. */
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
    this.noticed = `${this.prefix}noticed`;
    this.settling = `${this.prefix}settling`;
    this.held = `${this.prefix}held`;
    this.releasing = `${this.prefix}releasing`;
    this.staleBranches = `${this.prefix}stale-branches`;
    this.idempotentUntil = `${this.prefix}idempotent-until`;
    this.events = `${this.prefix}events`;
    this.erased = `${this.prefix}erased`;
    this.settings = `${this.prefix}settings`;
  }

  /** String: run state of a task, see run-state.ts. */
  task(id: string): string {
    return `${this.prefix}task:${id}`;
  }

  /** String: a task's data, if it is stored separately from its definition. */
  data(id: string): string {
    return `${this.prefix}data:${id}`;
  }

  /** String: a task's result, if it is stored separately from its state. */
  result(id: string): string {
    return `${this.prefix}result:${id}`;
  }

  /** String: "<fence> <percent>", the progress of an attempt. */
  progress(id: string): string {
    return `${this.prefix}progress:${id}`;
  }

  /** Stream: a task's log lines. See log.lua. */
  log(id: string): string {
    return `${this.prefix}log:${id}`;
  }

  /** String: an idempotency key's expiry and task. */
  idempotent(key: string): string {
    return `${this.prefix}idempotent:${key}`;
  }

  /** String: the unfinished task that holds a unique key. */
  unique(key: string): string {
    return `${this.prefix}unique:${key}`;
  }

  /** ZSET by sequence: all tasks that have this unique or debounce key, in any scope. */
  keyed(kind: "unique" | "debounce", key: string): string {
    return `${this.prefix}keyed:${kind}:${key}`;
  }

  /** ZSET by sequence: the children of a task. */
  children(id: string): string {
    return `${this.prefix}children:${id}`;
  }

  /** ZSET by submission sequence: the tasks that a task has adopted. See adoption.lua. */
  adopted(id: string): string {
    return `${this.prefix}adopted:${id}`;
  }

  /** The two ZSETs of the tasks that wait for a task; see index_waits in options.lua. */
  dependents(id: string): readonly [string, string] {
    return [`${this.prefix}dependents:${id}`, `${this.prefix}dependents:${id}:failure`];
  }

  /** ZSET of statuses, scored by the queue's task count in each. See counts.lua. */
  counts(queue: string): string {
    return `${this.prefix}counts:${queue}`;
  }

  /** ZSET by sequence: the pending tasks of one queue and priority. */
  lane(name: string): string {
    return `${this.prefix}pending:${name}`;
  }
}

/**
 * Operations are stored as idempotency keys. The leading control character prevents collisions with client
 * keys.
 */
export function operationKey(operationId: string): string {
  return `\u0001${operationId}`;
}

/** How many of the newest tasks with a unique key are searched for a match. */
export const MAX_KEYED_TASKS = 1_000;

/** IDs from the same 32 ms share a prefix of this length. */
export const ID_GROUP_LENGTH = 9;

/**
 * The two idempotency keys that can list the ID of a recently removed task: that of its group, and its own if the
 * group was full. See removal.lua.
 */
export function resendKeys(id: string): [string, string] {
  const group = `\u0002${id.slice(0, ID_GROUP_LENGTH)}`;
  return [group, group + id];
}

/** The expiry time stored for a variable that never expires. */
export const NEVER_EXPIRES_MS = Number.MAX_SAFE_INTEGER;

/**
 * Variables are also stored as idempotency keys.
 * @param taskId empty for a queue variable
 */
export function variableKey(queue: string, taskId: string, key: string): string {
  return `\u0005${queue}\u0005${taskId}\u0005${key}`;
}

export function parseVariableKey(stored: string): { queue: string; taskId: string; key: string } {
  const [, queue = "", taskId = "", ...key] = stored.split("\u0005");
  return { queue, taskId, key: key.join("\u0005") };
}

/** Selects one of a status's retention sets. The default is the set under the mesh's limits. */
export interface RetentionSet {
  /** The tasks with their own age limit, by the time of their expiry. */
  readonly ownAge?: boolean | undefined;
  /** The tasks that count toward this queue's limit, by finish time. */
  readonly queue?: string | undefined;
}

/** The suffix that follows "ended:<status>" in a retention set's key. See retention_of in options.lua. */
export function retentionSuffix({ ownAge, queue }: RetentionSet): string {
  if (queue !== undefined) return `:queue:${queue}`;
  return ownAge === true ? ":own" : "";
}

/** The lane name for a queue and priority. The priority comes first because queue names are free text. */
export function laneName(queue: string, priority: number): string {
  return `${priority}:${queue}`;
}

/** Splits a lane name into its queue and priority. */
export function parseLaneName(name: string): { readonly queue: string; readonly priority: number } {
  const colon = name.indexOf(":");
  return { priority: Number(name.slice(0, colon)), queue: name.slice(colon + 1) };
}
