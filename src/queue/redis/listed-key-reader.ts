// Finds the listed tasks that the usual indexes of unique keys omit. See scripts/lib/listed-keys.lua.
import { uniqueKeyOf } from "../state/definition-rules.js";
import { readAll } from "./checked-reads.js";
import { definitionOf, type RunState } from "./records/run-state.js";
import type { TaskStore } from "./task-store.js";

/** What precedes the queue and the key in a key that is scoped to its queue. See `scopedKey`. */
const QUEUE_SCOPE = "\u0003";

export interface KeyedTask {
  readonly id: string;
  readonly state: RunState;
}

/** The task of each key that has one, in any queue. The keys have no scope. */
export async function listedTasksWithKeys(
  store: TaskStore,
  keys: readonly string[],
): Promise<KeyedTask[]> {
  const commands = keys.map((key) => ["HGET", store.keys.listedKeys, key] as const);
  const ids = (await readAll<string | null>(store, commands)).filter((id) => id !== null);
  return Array.from(await store.getStates(ids), ([id, state]) => ({ id, state }));
}

/** The result also has the tasks that use the same keys in other queues, under their own scoped keys. */
export async function listedTasksByScopedKey(
  store: TaskStore,
  scopedKeys: readonly string[],
): Promise<ReadonlyMap<string, KeyedTask>> {
  const keys = scopedKeys.flatMap((scoped) => scoped.split(QUEUE_SCOPE)[2] ?? []);
  const tasks = await listedTasksWithKeys(store, keys);
  return new Map(tasks.map((task) => [uniqueKeyOf(definitionOf(task.state)), task]));
}
