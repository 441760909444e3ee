// The names of a mesh's Redis keys, which key-kinds.ts describes.
import { keyPrefix } from "../../platform/redis/endpoint.js";
import { fixedPartOf, KEY_KINDS } from "./key-kinds.js";

type Kinds = typeof KEY_KINDS;
type FixedKind = {
  [Id in keyof Kinds]: Kinds[Id]["name"] extends `${string}<${string}` ? never : Id;
}[keyof Kinds];

/** Has a property for each key without a variable part. */
const FixedKeys = class {
  /** The common prefix of all keys. */
  readonly prefix: string;

  constructor(mesh: string) {
    this.prefix = keyPrefix(mesh);
    for (const [id, kind] of Object.entries(KEY_KINDS))
      if (fixedPartOf(kind) === kind.name) Reflect.set(this, id, this.prefix + kind.name);
  }
} as new (mesh: string) => Readonly<Record<FixedKind | "prefix", string>>;

/** Builds a mesh's keys. They all share the hash tag `{tm:<mesh>}`, and so one cluster slot. */
export class RedisKeys extends FixedKeys {
  /** What precedes the variable part of each kind. */
  readonly #start = Object.fromEntries(
    Object.entries(KEY_KINDS).map(([id, kind]) => [id, this.prefix + fixedPartOf(kind)]),
  ) as Record<keyof Kinds, string>;

  task(id: string): string {
    return this.#start.state + id;
  }

  data(id: string): string {
    return this.#start.data + id;
  }

  steps(id: string): string {
    return this.#start.steps + id;
  }

  result(id: string): string {
    return this.#start.resultOf + id;
  }

  progress(id: string): string {
    return this.#start.progress + id;
  }

  log(id: string): string {
    return this.#start.log + id;
  }

  idempotent(key: string): string {
    return this.#start.idempotent + key;
  }

  unique(key: string): string {
    return this.#start.unique + key;
  }

  keyed(kind: "unique" | "debounce", key: string): string {
    return `${this.#start.keyed}${kind}:${key}`;
  }

  children(id: string): string {
    return this.#start.childrenOf + id;
  }

  adopted(id: string): string {
    return this.#start.adopted + id;
  }

  /** The two ZSETs of the tasks that wait for a task; see index_waits in options.lua. */
  dependents(id: string): readonly [string, string] {
    return [this.#start.dependents + id, `${this.#start.dependents}${id}:failure`];
  }

  counts(queue: string): string {
    return this.#start.counts + queue;
  }

  lane(name: string): string {
    return this.#start.pendingIn + name;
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
