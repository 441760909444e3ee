// Reads the stored parts of tasks by ID: states, definitions with their data, and whole tasks.
import { frameworkOf, JOB_VARIABLES, jobOf, nameInEnvelopeStart } from "../../contract/jobs.js";
import {
  AttemptOutcome,
  OnDependencyFailure,
  TaskStatus,
  type Task,
  type TaskDefinition,
} from "../../gen/mesh/v1/task.js";
import { isEncrypted } from "../../security/encryption/cipher.js";
import { decryptTask } from "../../security/encryption/decrypt.js";
import { DecryptionError } from "../../security/encryption/keyring.js";
import { variableKey } from "./keys.js";
import {
  decodeRunState,
  definitionOf,
  MAX_EXACT_WAITS,
  type RunState,
} from "./records/run-state.js";
import { taskView } from "./records/task-view.js";
import { lookUpValues, readAll, readValues } from "./checked-reads.js";
import { runPipeline, Keyspace } from "./keyspace.js";
import { decodeVariables } from "./variable-reader.js";
import { asNumber, asText, readPackedSequence } from "./records/message-pack.js";
import { maxStoredBytes, SMALL_VALUE_BYTES } from "../../contract/input/value-limits.js";

/** Maximum data that `firstData` reads in one call. */
const MAX_DATA_BYTES = 2 * 1024 * 1024;

/** The placeholder for a value that is too large for a list. */
const OMITTED = '"(omitted)"';
/** Holds the name and options that precede a job's data. */
const ENVELOPE_START_BYTES = 16_384;
/** Includes the nonce, which changes if the data is edited. */
const CIPHERTEXT_HEADER_LENGTH = 40;
const MAX_CACHED_NAMES = 1_000;
const NO_KEYS: ReadonlySet<string> = new Set();

type DetailLevel = "whole" | "without-stacks" | "without-jobs";

/** Progress by task ID, as progress.lua stores it. */
type StoredProgress = ReadonlyMap<string, string>;

export class TaskStore extends Keyspace {
  readonly #jobNames = new Map<string, string>();

  /** The stored states, with null for unknown IDs. */
  async encodedStates(ids: readonly string[]): Promise<(Buffer | null)[]> {
    return readValues(
      this,
      ids.map((id) => this.keys.task(id)),
    );
  }

  /**
   * Reads separately stored task data, "" if it is missing. If there is too much for one read, returns only the
   * first tasks, but at least one.
   */
  async firstData(ids: readonly string[]): Promise<ReadonlyMap<string, Buffer | string>> {
    if (ids.length === 0) return new Map();
    const lengths = await runPipeline(this.redis, (pipeline) => {
      for (const id of ids) pipeline.strlen(this.keys.data(id));
    });
    let [count, bytes] = [0, 0];
    while (count < ids.length && (count === 0 || bytes < MAX_DATA_BYTES)) {
      bytes += lengths[count] as number;
      count += 1;
    }
    const first = ids.slice(0, count);
    const keys = first.map((id) => this.keys.data(id));
    const values = await readValues(this, keys);
    return new Map(first.map((id, i) => [id, values[i] ?? ""]));
  }

  /** States by ID, in the requested order. Unknown IDs are omitted. */
  async getStates(ids: readonly string[]): Promise<ReadonlyMap<string, RunState>> {
    return decodeStates(ids, await this.encodedStates(ids));
  }

  /**
   * Returns the leading definitions, up to about 2 MiB of data. Call it again for the rest. Unknown IDs are
   * omitted.
   */
  async getDefinitions(ids: readonly string[]): Promise<ReadonlyMap<string, TaskDefinition>> {
    const states = await this.getStates(ids);
    const stored = Array.from(states.values(), (state) => definitionOf(state));
    const storedSeparately = stored.filter(({ data }) => data.length === 0).map(({ id }) => id);
    const separateData = await this.firstData(storedSeparately);
    const definitions = new Map<string, TaskDefinition>();
    for (const definition of stored) {
      const data = definition.data.length > 0 ? definition.data : separateData.get(definition.id);
      if (data === undefined) break;
      definition.data = data;
      if (data.length > 0) definitions.set(definition.id, definition);
    }
    return definitions;
  }

  /** Returns the task for each idempotency key that is still valid at `atMs`, the time of the submission. */
  async idempotent(keys: readonly string[], atMs: number): Promise<ReadonlyMap<string, string>> {
    const values = await lookUpValues(
      this,
      keys.map((key) => this.keys.idempotent(key)),
    );
    const tasks = new Map<string, string>();
    for (const [i, key] of keys.entries()) {
      if (!values[i]) continue;
      const [untilMs, id] = readPackedSequence(values[i]);
      if (asNumber(untilMs) > atMs) tasks.set(key, asText(id));
    }
    return tasks;
  }

  /**
   * Whole tasks by ID, in the requested order. Unknown IDs are omitted.
   * @param isForClient paces large values, and adds the revisions
   */
  async getTasks(ids: readonly string[], isForClient = false): Promise<readonly Task[]> {
    // Read the progress in the same call, so that most tasks need no second round trip.
    const values = await readValues(
      this,
      ids.map((id) => this.keys.task(id)),
      ids.map((id) => this.keys.progress(id)),
    );
    const progress = new Map(ids.map((id, i) => [id, values[ids.length + i]?.toString() ?? ""]));
    const states = decodeStates(ids, values);
    const tasks = await this.#assemble(states, progress, "whole", NO_KEYS, isForClient);
    for (const task of isForClient ? tasks : [])
      if (task.status === TaskStatus.PENDING || task.status === TaskStatus.SCHEDULED)
        task.revision = states.get(task.id)?.changedIndex;
    return tasks;
  }

  /** Tasks for a client's query. @throws QueueError "overloaded" */
  queried(states: ReadonlyMap<string, RunState>, progress: StoredProgress): Promise<Task[]> {
    return this.#assemble(states, progress, "without-jobs", NO_KEYS, true);
  }

  /**
   * Tasks for a list, without stack traces and large values. A value of up to 1 MiB is kept.
   * @param maxDataBytes the limit for the data of a native task
   */
  async summaries(states: ReadonlyMap<string, RunState>, maxDataBytes: number): Promise<Task[]> {
    const values = [...states].flatMap(([id, { queue }]) => [
      { id, key: this.keys.result(id), maxBytes: SMALL_VALUE_BYTES },
      { id, key: this.keys.data(id), maxBytes: maxDataBytes },
      {
        id,
        key: this.keys.idempotent(variableKey(queue, id, JOB_VARIABLES[0])),
        maxBytes: maxDataBytes,
      },
    ]);
    const lengths = await runPipeline(this.redis, (pipeline) => {
      for (const { key } of values) pipeline.strlen(key);
    });
    const large = values.filter(
      ({ maxBytes }, i) =>
        Number(lengths[i]) > maxStoredBytes(Math.max(SMALL_VALUE_BYTES, maxBytes)),
    );
    const omitted = new Set(large.map(({ key }) => key));
    const startedIds = [...states].filter(([, { fence }]) => fence > 0).map(([id]) => id);
    const progress = this.#texts("progress", startedIds);
    const tasks = await this.#assemble(states, progress, "without-stacks", omitted);
    for (const task of tasks) if (large.some(({ id }) => id === task.id)) task.valuesOmitted = true;
    await this.#addJobNames(tasks.filter(({ id, job }) => job && omitted.has(this.keys.data(id))));
    return tasks;
  }

  /** For jobs whose envelope was omitted. */
  async #addJobNames(tasks: readonly Task[]): Promise<void> {
    if (tasks.length === 0) return;
    const starts = await runPipeline(this.redis, (pipeline) => {
      for (const { id } of tasks) pipeline.getrange(this.keys.data(id), 0, ENVELOPE_START_BYTES);
    });
    for (const [i, task] of tasks.entries()) {
      const start = String(starts[i]);
      const name = isEncrypted(start)
        ? await this.#encryptedJobName(task, start)
        : nameInEnvelopeStart(start);
      if (task.job !== undefined && name !== undefined) task.job.name = name;
    }
  }

  /** Only a whole ciphertext can be authenticated. The name is cached, because the dashboard polls its lists. */
  async #encryptedJobName(task: Task, start: string): Promise<string | undefined> {
    const key = `${task.id} ${start.slice(0, CIPHERTEXT_HEADER_LENGTH)}`;
    const cached = this.#jobNames.get(key);
    if (cached !== undefined) return cached;
    const data = (await this.#texts("data", [task.id])).get(task.id) ?? "";
    const name = nameInEnvelopeStart(decryptTask({ ...task, data }, this.keyring).data);
    if (this.#jobNames.size >= MAX_CACHED_NAMES) this.#jobNames.clear();
    if (name !== undefined) this.#jobNames.set(key, name);
    return name;
  }

  /**
   * The task in an operation's copy of a state, which may outlive its large data. The task was neither running nor
   * completed after the operation, so it has no progress and no result.
   */
  async taskFromCopy(state: RunState): Promise<Task | undefined> {
    const definition = definitionOf(state);
    await this.#loadData([definition]);
    return (await this.#present([taskView(state, definition, undefined)], "whole"))[0];
  }

  /** @param omitted the keys of the values that are not read */
  async #assemble(
    states: ReadonlyMap<string, RunState>,
    progress: StoredProgress | Promise<StoredProgress>,
    detail: DetailLevel,
    omitted = NO_KEYS,
    isPaced = false,
  ): Promise<Task[]> {
    const stored = Array.from(states, ([id, state]) => ({
      id,
      state,
      definition: definitionOf(state),
    }));
    const resultIds = stored
      .filter(({ state }) => state.result.kind === "elsewhere")
      .map(({ id }) => id);
    const read = async (): Promise<Task[]> => {
      const [, progressById, results] = await Promise.all([
        this.#loadData(
          stored.map(({ definition }) => definition),
          omitted,
        ),
        progress,
        this.#texts("result", resultIds, omitted),
      ]);
      const views = stored.flatMap(({ id, state, definition }) => {
        // A value is missing if the task was deleted or Redis was flushed since its state was read.
        if (definition.data === "" || results.get(id) === "") return [];
        const result = state.result.kind === "inline" ? state.result.text : results.get(id);
        const view = taskView(state, definition, result || undefined);
        return { ...view, ...progressOf(progressById.get(id), state) };
      });
      return this.#present(views, detail, omitted);
    };
    if (!isPaced) return read();
    const separate = stored.flatMap(({ definition }) => (definition.data ? [] : definition));
    // A job's view repeats its data.
    const repeated = detail === "whole" ? separate.filter(frameworkOf) : [];
    const bytes = await this.#bytesOf([
      ...[...separate, ...repeated].map(({ id }) => this.keys.data(id)),
      ...resultIds.map((id) => this.keys.result(id)),
    ]);
    return this.pacer.run(bytes, read);
  }

  async #bytesOf(keys: readonly string[]): Promise<number> {
    if (keys.length === 0) return 0;
    const lengths = await runPipeline(this.redis, (pipeline) => {
      for (const key of keys) pipeline.strlen(key);
    });
    return lengths.reduce<number>((sum, length) => sum + Number(length), 0);
  }

  async #loadData(definitions: readonly TaskDefinition[], omitted = NO_KEYS): Promise<void> {
    const ids = definitions.filter(({ data }) => data === "").map(({ id }) => id);
    const data = await this.#texts("data", ids, omitted);
    for (const definition of definitions) definition.data ||= data.get(definition.id) ?? "";
  }

  async #present(views: readonly Task[], detail: DetailLevel, omitted = NO_KEYS): Promise<Task[]> {
    for (const view of views.filter(({ waitsFor }) => waitsFor.length > MAX_EXACT_WAITS))
      view.waitsFor = await this.#unfinishedDependencies(view);
    const shown = detail === "without-stacks" ? views.map(withoutStacks) : views;
    const tasks = shown.map((view) => decryptTask(view, this.keyring));
    const jobs = detail === "without-jobs" ? [] : tasks.filter(frameworkOf);
    if (jobs.length > 0) await Promise.all(jobs.map((task) => this.#addJob(task, omitted)));
    return tasks;
  }

  async #addJob(task: Task, omitted: ReadonlySet<string>): Promise<void> {
    if (task.unopened !== undefined) return;
    // Only a BullMQ job that has started has variables, and its counters matter only once it is dead.
    const names =
      task.fence > 0 && frameworkOf(task) === "bullmq"
        ? JOB_VARIABLES.slice(0, task.status === TaskStatus.DEAD ? 2 : 1)
        : [];
    const keys = names.map((name) => variableKey(task.queue, task.id, name));
    const read = keys.filter((key) => !omitted.has(this.keys.idempotent(key)));
    const stored = await lookUpValues(
      this,
      read.map((key) => this.keys.idempotent(key)),
    );
    try {
      const values = keys.map((key) => {
        if (!read.includes(key)) return OMITTED;
        const value = stored[read.indexOf(key)];
        return value
          ? decodeVariables([Buffer.from(key), value], 0, this.keyring)[0]?.value
          : undefined;
      });
      task.job = jobOf(task, values);
    } catch (error) {
      if (!(error instanceof DecryptionError)) throw error;
    }
  }

  async #unfinishedDependencies({ waitsFor, onDependencyFailure }: Task): Promise<string[]> {
    const { completed, dead, cancelled } = this.keys;
    const sets =
      onDependencyFailure === OnDependencyFailure.RUN ? [completed, dead, cancelled] : [completed];
    const scores = await readAll(
      this,
      sets.flatMap((key) => waitsFor.map((id) => ["ZSCORE", key, id] as const)),
    );
    return waitsFor.filter((_, i) =>
      sets.every((_key, setIndex) => scores[setIndex * waitsFor.length + i] === null),
    );
  }

  /** One separately stored part of each task, or "" if it is missing. */
  async #texts(
    part: "data" | "result" | "progress",
    ids: readonly string[],
    omitted = NO_KEYS,
  ): Promise<Map<string, string>> {
    const readIds = ids.filter((id) => omitted.size === 0 || !omitted.has(this.keys[part](id)));
    const keys = readIds.map((id) => this.keys[part](id));
    const values = await (part === "progress"
      ? readValues(this, [], keys)
      : readValues(this, keys));
    const texts = new Map(ids.map((id) => [id, OMITTED]));
    for (const [i, id] of readIds.entries()) texts.set(id, values[i]?.toString() ?? "");
    return texts;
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

/** Empty if the stored progress is that of another attempt, unless only suspensions separate the two. */
function progressOf(
  stored: string | undefined,
  { fence, history }: RunState,
): Pick<Task, "progress" | "progressData"> {
  const [, storedFence, percent, data] = STORED_PROGRESS.exec(stored ?? "") ?? [];
  if (storedFence === undefined) return {};
  // The stored fence is the higher one until Redis applies its assignment.
  const [from, to] = [Math.min(Number(storedFence), fence), Math.max(Number(storedFence), fence)];
  const ended = history.filter((attempt) => attempt.fence >= from && attempt.fence < to);
  const isResumed =
    ended.length > 0 && ended.every(({ outcome }) => outcome === AttemptOutcome.SUSPENDED);
  if (from !== to && !isResumed) return {};
  return { progress: percent === "" ? undefined : Number(percent), progressData: data };
}
