// Reads the stored parts of tasks by ID: states, definitions with their data, and whole tasks.
import type { Redis } from "ioredis";
import { frameworkOf, JOB_VARIABLES, jobOf } from "../../contract/jobs.js";
import {
  OnDependencyFailure,
  TaskStatus,
  type Task,
  type TaskDefinition,
} from "../../gen/mesh/v1/task.js";
import { decryptTask } from "../../security/encryption/decrypt.js";
import { DecryptionError, type Keyring } from "../../security/encryption/keyring.js";
import { type RedisKeys, variableKey } from "./keys.js";
import {
  decodeRunState,
  definitionOf,
  MAX_EXACT_WAITS,
  type RunState,
} from "./records/run-state.js";
import { taskView } from "./records/task-view.js";
import { callRedis } from "./errors.js";
import { runPipeline } from "./pipeline.js";
import { decodeVariables } from "./variable-reader.js";

/** Limits one MGET, because Redis blocks other clients while it runs. */
const MAX_KEYS_PER_READ = 1_000;
/** Maximum data that `firstData` reads in one call. */
const MAX_DATA_BYTES = 2 * 1024 * 1024;

type DetailLevel = "whole" | "without-stacks" | "without-jobs";

/** Progress by task ID, as progress.lua stores it. */
type StoredProgress = ReadonlyMap<string, Buffer | null | undefined>;

export type { TaskReaderOptions } from "./variable-reader.js";

export class TaskStore {
  readonly #redis: Redis;
  readonly #keys: RedisKeys;
  readonly #keyring: Keyring;

  constructor(redis: Redis, keys: RedisKeys, keyring: Keyring) {
    this.#redis = redis;
    this.#keys = keys;
    this.#keyring = keyring;
  }

  /** The stored states, with null for unknown IDs. */
  async encodedStates(ids: readonly string[]): Promise<(Buffer | null)[]> {
    return this.#read(ids.map((id) => this.#keys.task(id)));
  }

  /**
   * Reads separately stored task data, "" if it is missing. If there is too much for one read, returns only the
   * first tasks, but at least one.
   */
  async firstData(ids: readonly string[]): Promise<ReadonlyMap<string, string>> {
    const lengths = await runPipeline(this.#redis, (pipeline) => {
      for (const id of ids) pipeline.strlen(this.#keys.data(id));
    });
    let [count, bytes] = [0, 0];
    while (count < ids.length && (count === 0 || bytes < MAX_DATA_BYTES)) {
      bytes += lengths[count] as number;
      count += 1;
    }
    const leadingIds = ids.slice(0, count);
    const values = await this.#read(leadingIds.map((id) => this.#keys.data(id)));
    return new Map(leadingIds.map((id, i) => [id, values[i]?.toString("utf8") ?? ""]));
  }

  /** States by ID, in the requested order. Unknown IDs are omitted. */
  async states(ids: readonly string[]): Promise<Map<string, RunState>> {
    return decodeStates(ids, await this.encodedStates(ids));
  }

  /** Definitions with their data. Omits those whose data is missing, for example because Redis was flushed. */
  async definitions(states: ReadonlyMap<string, RunState>): Promise<Map<string, TaskDefinition>> {
    const definitions = new Map<string, TaskDefinition>();
    for (const [id, state] of states) definitions.set(id, definitionOf(state));
    const storedSeparately = [...definitions].filter(([, { data }]) => data === "");
    const values = await this.#read(storedSeparately.map(([, { id }]) => this.#keys.data(id)));
    storedSeparately.forEach(([key, definition], i) => {
      const data = values[i]?.toString("utf8");
      if (data !== undefined) definitions.set(key, { ...definition, data });
      // An operation's copy of a state has an empty key, and outlives the task.
      else if (key !== "") definitions.delete(key);
    });
    return definitions;
  }

  /** Like `definitions`, but stops at the first task whose data exceeds the limit of `firstData`. */
  async firstDefinitions(
    states: ReadonlyMap<string, RunState>,
  ): Promise<Map<string, TaskDefinition>> {
    const stored = Array.from(states.values(), (state) => definitionOf(state));
    const storedSeparately = stored.filter(({ data }) => data.length === 0).map(({ id }) => id);
    const separateData =
      storedSeparately.length === 0 ? undefined : await this.firstData(storedSeparately);
    const definitions = new Map<string, TaskDefinition>();
    for (const definition of stored) {
      const data = definition.data.length > 0 ? definition.data : separateData?.get(definition.id);
      if (data === undefined) break;
      definition.data = data;
      if (data.length > 0) definitions.set(definition.id, definition);
    }
    return definitions;
  }

  /** Whole tasks by ID, in the requested order. Unknown IDs are omitted. */
  async tasksOf(ids: readonly string[]): Promise<Task[]> {
    // Read the progress in the same call, so that most tasks need no second round trip.
    const keys = [
      ...ids.map((id) => this.#keys.task(id)),
      ...ids.map((id) => this.#keys.progress(id)),
    ];
    const values = await this.#read(keys);
    const progress = new Map(ids.map((id, i) => [id, values[ids.length + i]]));
    return this.#assemble(decodeStates(ids, values), progress, "whole");
  }

  /** Whole tasks in the order of `states`, optionally without the stack traces of their attempts. */
  tasks(states: ReadonlyMap<string, RunState>, detail: DetailLevel = "whole"): Promise<Task[]> {
    return this.#assemble(states, this.#readProgress(states), detail);
  }

  async #readProgress(states: ReadonlyMap<string, RunState>): Promise<StoredProgress> {
    const startedIds = [...states].filter(([, { fence }]) => fence > 0).map(([id]) => id);
    const values = await this.#read(startedIds.map((id) => this.#keys.progress(id)));
    return new Map(startedIds.map((id, i) => [id, values[i]]));
  }

  async #assemble(
    states: ReadonlyMap<string, RunState>,
    progress: StoredProgress | Promise<StoredProgress>,
    detail: DetailLevel,
  ): Promise<Task[]> {
    const storedSeparately = [...states].filter(([, { result }]) => result.kind === "elsewhere");
    const [definitions, progressById, values] = await Promise.all([
      this.definitions(states),
      progress,
      this.#read(storedSeparately.map(([id]) => this.#keys.result(id))),
    ]);
    const results = new Map(storedSeparately.map(([id], i) => [id, values[i]?.toString("utf8")]));
    const tasks: Task[] = [];
    for (const [id, state] of states) {
      const definition = definitions.get(id);
      const result = state.result.kind === "inline" ? state.result.text : results.get(id);
      if (definition !== undefined) {
        const view = taskView(state, definition, result);
        if (view.waitsFor.length > MAX_EXACT_WAITS)
          view.waitsFor = await this.#unfinishedDependencies(view);
        const task = { ...view, ...progressOf(progressById.get(id), state.fence) };
        tasks.push(
          decryptTask(detail === "without-stacks" ? withoutStacks(task) : task, this.#keyring),
        );
      }
    }
    const jobs = detail === "without-jobs" ? [] : tasks.filter(frameworkOf);
    if (jobs.length > 0) await Promise.all(jobs.map((task) => this.#addJob(task)));
    return tasks;
  }

  async #addJob(task: Task): Promise<void> {
    if (task.unopened !== undefined) return;
    // Only a BullMQ job that has started has variables, and its counters matter only once it is dead.
    const names =
      task.fence > 0 && frameworkOf(task) === "bullmq"
        ? JOB_VARIABLES.slice(0, task.status === TaskStatus.DEAD ? 2 : 1)
        : [];
    const keys = names.map((name) => variableKey(task.queue, task.id, name));
    const stored = await this.#read(keys.map((key) => this.#keys.idempotent(key)));
    try {
      const values = keys.map((key, i) =>
        stored[i]
          ? decodeVariables([Buffer.from(key), stored[i]], 0, this.#keyring)[0]?.value
          : undefined,
      );
      task.job = jobOf(task, values);
    } catch (error) {
      if (!(error instanceof DecryptionError)) throw error;
    }
  }

  async #unfinishedDependencies({ waitsFor, onDependencyFailure }: Task): Promise<string[]> {
    const { completed, dead, cancelled } = this.#keys;
    const sets =
      onDependencyFailure === OnDependencyFailure.RUN ? [completed, dead, cancelled] : [completed];
    const scores = (await runPipeline(this.#redis, (pipeline) => {
      for (const key of sets) for (const id of waitsFor) pipeline.zscore(key, id);
    })) as (string | null)[];
    return waitsFor.filter((_, i) =>
      sets.every((_key, setIndex) => scores[setIndex * waitsFor.length + i] === null),
    );
  }

  async #read(keys: readonly string[]): Promise<(Buffer | null)[]> {
    const values: (Buffer | null)[] = [];
    for (let start = 0; start < keys.length; start += MAX_KEYS_PER_READ) {
      const batch = keys.slice(start, start + MAX_KEYS_PER_READ);
      values.push(...(await callRedis(() => this.#redis.mgetBuffer(batch))));
    }
    return values;
  }
}

/** @param values starts with the stored states, in the order of `ids` */
function decodeStates(
  ids: readonly string[],
  values: readonly (Buffer | null)[],
): Map<string, RunState> {
  const states = new Map<string, RunState>();
  ids.forEach((id, i) => {
    const value = values[i];
    if (value !== null && value !== undefined) states.set(id, decodeRunState(value));
  });
  return states;
}

function withoutStacks(task: Task): Task {
  return { ...task, history: task.history.map((attempt) => ({ ...attempt, stack: "" })) };
}

const STORED_PROGRESS = /^(\d+) ([^ ]*)(?: (.+))?$/s;

/** Empty if the stored progress is that of an earlier attempt. */
function progressOf(
  stored: Buffer | null | undefined,
  fence: number,
): Pick<Task, "progress" | "progressData"> {
  const [, storedFence, percent, data] = STORED_PROGRESS.exec(stored?.toString("utf8") ?? "") ?? [];
  if (Number(storedFence) !== fence) return {};
  return { progress: percent === "" ? undefined : Number(percent), progressData: data };
}
