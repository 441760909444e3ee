// Caches the definitions of recently submitted tasks, which every node reads from its own log. An assignee then
// needs no call to learn what to run, and duplicate submissions are recognized. All but the newest are kept
// encoded, because most are never read again.
import { WireReader } from "../../wire/reader.js";
import { SubmitCommand } from "../../gen/mesh/v1/command.js";
import { TaskDefinition } from "../../gen/mesh/v1/task.js";
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";
import { IDEMPOTENCY_WINDOW_MS, idempotencyKeyOf } from "./definition-rules.js";
import { ListedDefinitions } from "./listed-definitions.js";
import { pinsLargerBuffer } from "../../wire/payload.js";

/** Estimated memory overhead of a submission, and of each task ID and key in it. */
const SUBMISSION_OVERHEAD_BYTES = 300;
const NAME_OVERHEAD_BYTES = 200;
/** Encoded size of the newest submissions, which stay decoded because they are about to be assigned. */
const MAX_DECODED_BYTES = 64 * 1024;

interface CachedTask {
  readonly id: string;
  readonly idempotencyKey: string;
  /** The encoded submission, and the offset of the length-prefixed definition in it. */
  readonly encoded: Uint8Array;
  readonly start: number;
  decoded: TaskDefinition | undefined;
  /** Set when the task finishes, to the number of removals so far. */
  removalsAtFinish: number | undefined;
  isEdited?: true;
  hasStarted?: true;
}

/** Tasks that were submitted together are evicted together. */
interface Submission {
  readonly tasks: readonly CachedTask[];
  readonly encodedBytes: number;
  readonly weightBytes: number;
  readonly createdAtMs: number;
}

export class DefinitionCache {
  readonly listed = new ListedDefinitions();
  readonly #maxBytes: number;
  readonly #byId = new Map<string, CachedTask>();
  readonly #byKey = new Map<string, CachedTask>();
  readonly #submissions = new OldestFirstMap<number, Submission>();
  readonly #decoded = new OldestFirstMap<number, Submission>();
  #submissionCount = 0;
  #removalCount = 0;
  #sizeBytes = 0;
  #decodedBytes = 0;
  #missingThroughMs = 0;

  /** @param maxBytes approximate memory limit. The oldest submissions are evicted first. */
  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes;
  }

  /** The cache has every submission that was made after this log time. */
  get missingThroughMs(): number {
    return this.#missingThroughMs;
  }

  /** Records that submissions up to this log time may be missing, for example because a snapshot replaced them. */
  markMissingThrough(atMs: number): void {
    this.#missingThroughMs = Math.max(this.#missingThroughMs, atMs);
  }

  get(id: string): TaskDefinition | undefined {
    const cached = this.#byId.get(id);
    return cached && definitionOf(cached);
  }

  /** The task submitted with an idempotency key, until the key's window expires. */
  getByKey(key: string, nowMs: number): TaskDefinition | undefined {
    const cached = this.#byKey.get(key);
    if (cached === undefined) return undefined;
    const definition = definitionOf(cached);
    return definition.createdAtMs + IDEMPOTENCY_WINDOW_MS > nowMs ? definition : undefined;
  }

  /** Whether the task is cached and has finished. It may have been retried since. */
  hasFinished(id: string): boolean {
    return this.#byId.get(id)?.removalsAtFinish !== undefined;
  }

  /** The definition, unless the task has finished or Redis may have changed it. */
  current(id: string): TaskDefinition | undefined {
    const cached = this.#byId.get(id);
    if (cached === undefined || cached.isEdited === true || cached.removalsAtFinish !== undefined)
      return undefined;
    const definition = definitionOf(cached);
    return definition.debounce === undefined ? definition : undefined;
  }

  hasStarted(id: string): boolean {
    return this.#byId.get(id)?.hasStarted === true;
  }

  /** Records an attempt that left the task unfinished. */
  markStarted(id: string): void {
    const cached = this.#byId.get(id);
    if (cached !== undefined) cached.hasStarted = true;
  }

  markEdited(id: string): void {
    const cached = this.#byId.get(id);
    if (cached !== undefined) cached.isEdited = true;
  }

  /** Whether any tasks have been removed since this one finished. Only Redis knows which. */
  mayBeRemoved(id: string): boolean {
    return (this.#byId.get(id)?.removalsAtFinish ?? Infinity) < this.#removalCount;
  }

  /** Records a command that removes finished tasks. */
  markRemoval(): void {
    this.#removalCount += 1;
  }

  /** Records that the task has finished. Does nothing if it is not cached. */
  markFinished(id: string): void {
    const cached = this.#byId.get(id);
    if (cached !== undefined) cached.removalsAtFinish ??= this.#removalCount;
  }

  /**
   * Adds submitted tasks, evicting the oldest if the cache is full.
   *
   * @param encoded the command that submits exactly these tasks
   */
  add(
    tasks: readonly TaskDefinition[],
    encoded: Uint8Array = SubmitCommand.encode({ tasks: [...tasks] }).finish(),
  ): void {
    const submission = this.#cacheTasks(tasks, encoded);
    if (submission.tasks.length === 0) return;
    this.#submissionCount += 1;
    this.#submissions.set(this.#submissionCount, submission);
    this.#sizeBytes += submission.weightBytes;
    while (this.#sizeBytes > this.#maxBytes) this.#evictOldest();
    this.#decoded.set(this.#submissionCount, submission);
    this.#decodedBytes += submission.encodedBytes;
    while (this.#decodedBytes > MAX_DECODED_BYTES) this.#dropOldestDecoded();
  }

  #cacheTasks(tasks: readonly TaskDefinition[], command: Uint8Array): Submission {
    const encoded = pinsLargerBuffer(command) ? new Uint8Array(command) : command;
    const reader = new WireReader(encoded);
    const cachedTasks: CachedTask[] = [];
    let nameCount = 0;
    let createdAtMs = 0;
    for (const task of tasks) {
      reader.uint32();
      const start = reader.pos;
      const length = reader.uint32();
      reader.pos += length;
      const { id } = task;
      const idempotencyKey = idempotencyKeyOf(task);
      if (this.#byId.has(id)) continue;
      // A payload view refers to the whole entry, which may be much larger than `encoded`.
      const decoded = typeof task.data === "string" ? task : undefined;
      const cached = { id, idempotencyKey, encoded, start, decoded, removalsAtFinish: undefined };
      this.#byId.set(id, cached);
      if (idempotencyKey !== "") this.#byKey.set(idempotencyKey, cached);
      nameCount += idempotencyKey === "" ? 1 : 2;
      createdAtMs = Math.max(createdAtMs, task.createdAtMs);
      cachedTasks.push(cached);
    }
    const encodedBytes = encoded.buffer.byteLength;
    const weightBytes = SUBMISSION_OVERHEAD_BYTES + nameCount * NAME_OVERHEAD_BYTES + encodedBytes;
    return { tasks: cachedTasks, encodedBytes, weightBytes, createdAtMs };
  }

  #evictOldest(): void {
    const oldest = this.#submissions.takeOldest();
    if (oldest === undefined) return;
    this.#sizeBytes -= oldest.weightBytes;
    this.markMissingThrough(oldest.createdAtMs);
    for (const cached of oldest.tasks) {
      this.#byId.delete(cached.id);
      const { idempotencyKey } = cached;
      if (idempotencyKey !== "" && this.#byKey.get(idempotencyKey) === cached) {
        this.#byKey.delete(idempotencyKey);
      }
    }
  }

  #dropOldestDecoded(): void {
    const oldest = this.#decoded.takeOldest();
    if (oldest === undefined) return;
    this.#decodedBytes -= oldest.encodedBytes;
    for (const cached of oldest.tasks) cached.decoded = undefined;
  }
}

function definitionOf({ decoded, encoded, start }: CachedTask): TaskDefinition {
  if (decoded !== undefined) return decoded;
  const reader = new WireReader(encoded).sharingPayloads();
  reader.pos = start;
  return TaskDefinition.decode(reader, reader.uint32());
}
