// Detects duplicate submissions. It checks those in flight, then the recent log, and then Redis if necessary.
import { encodeTime } from "ulid";
import { KeyScope, type Task, type TaskDefinition } from "../../../gen/mesh/v1/task.js";
import { UNFINISHED_STATUSES } from "../../../contract/resources/task.js";
import { QueueError } from "../../../contract/errors.js";
import { isRedisFailure } from "../../redis/errors.js";
import { resendKeys } from "../../redis/keys.js";
import type { TaskReader } from "../../redis/reader.js";
import { RESEND_WINDOW_MS } from "../../redis/script-constants.js";
import type { DefinitionCache } from "../../state/definition-cache.js";
import { idempotencyKeyOf, mayMatchExisting, uniqueKeyOf } from "../../state/definition-rules.js";
import type { EntryProposer } from "../scheduler/entry-proposer.js";
import type { SpeculativeState } from "../scheduler/speculative-state.js";

export type SubmissionReader = Pick<
  TaskReader,
  | "readAtIndex"
  | "uniqueKeyOwners"
  | "newestWithKey"
  | "getTask"
  | "existing"
  | "idempotent"
  | "typesOf"
  | "list"
>;

/** Reports how much of the log Redis has applied. */
export interface ReadableRedis {
  /**
   * The log index that the Redis primary has applied.
   * @throws RedisUnavailable unless it has everything that earlier leaders acknowledged
   */
  readableIndex(): number;
  /** Resolves with true once Redis has applied the log up to `index`, or false on timeout. */
  reached(index: number): Promise<boolean>;
  /** Resolves when a new leader can read Redis, or after a timeout. */
  caughtUp(): Promise<void>;
}

export interface DeduplicatorParts {
  readonly definitions: DefinitionCache;
  readonly reader: SubmissionReader;
  readonly speculativeState: Pick<SpeculativeState, "isInMemory">;
  readonly progress: ReadableRedis;
  readonly proposer: Pick<EntryProposer, "lastExpiry" | "lastIndex">;
  readonly now: () => number;
}

/** The result of committing submissions. */
export interface CommitResult {
  readonly index: number;
  /** For each submission with a unique key, the resulting task ID, or an error if that is unknown. */
  readonly resolvedIds: ReadonlyMap<string, string | QueueError>;
}

/** An existing task that a submission duplicates. */
export interface ExistingTask {
  readonly id: string;
  readonly definition: TaskDefinition | undefined;
  /** Whether the task was found in Redis. */
  readonly isStored?: boolean;
  /** Whether only the unique key matched, so the submission's idempotency key is unused. */
  readonly isKeyHolder?: boolean;
  /** Resolves once the task is committed. The value is undefined if it was already committed. */
  readonly committed: Promise<CommitResult | undefined>;
}

/** The results of looking up submissions in Redis. */
export interface LookupResult {
  /** The submitted IDs whose tasks exist or were recently removed. Undefined if Redis was needed and did not respond. */
  readonly storedIds: ReadonlySet<string> | undefined;
  /** Task IDs by idempotency key. Undefined if Redis was needed and did not respond. */
  readonly keys: ReadonlyMap<string, string> | undefined;
  readonly uniqueKeyOwners: ReadonlyMap<string, string> | undefined;
  /** The matching task by submission ID, for submissions whose unique key also matches finished tasks. */
  readonly retainedMatches: ReadonlyMap<string, string> | undefined;
  /** Whether each task in `after` exists; undefined if Redis was needed and did not respond. */
  readonly dependencies: ReadonlyMap<string, boolean> | undefined;
}

/** Tasks per round of Redis reads. Thousands of commands at a time would delay Raft's heartbeats. */
const TASKS_PER_READ = 500;

/** Splits tasks into the groups that are read from Redis one after another. */
export function* readGroups<T>(tasks: readonly T[]): Generator<readonly T[]> {
  for (let from = 0; from < tasks.length; from += TASKS_PER_READ) {
    yield tasks.slice(from, from + TASKS_PER_READ);
  }
}

const COMMITTED = Promise.resolve(undefined);

/** The result for submissions that need no Redis lookup. */
const EMPTY_LOOKUP: LookupResult = {
  storedIds: new Set(),
  keys: new Map(),
  uniqueKeyOwners: new Map(),
  retainedMatches: new Map(),
  dependencies: new Map(),
};

const FAILED_LOOKUP: LookupResult = {
  storedIds: undefined,
  keys: undefined,
  uniqueKeyOwners: undefined,
  retainedMatches: undefined,
  dependencies: undefined,
};

export class Deduplicator {
  readonly #parts: DeduplicatorParts;
  /**
   * Submissions in flight, by ID and by idempotency key. A duplicate waits for the original. Bounded by
   * admission control.
   */
  readonly #inFlightById = new Map<string, ExistingTask>();
  readonly #inFlightByKey = new Map<string, ExistingTask>();

  constructor(parts: DeduplicatorParts) {
    this.#parts = parts;
  }

  /** Registers a task that is being proposed. */
  register(definition: TaskDefinition, committed: Promise<CommitResult>): void {
    const { id } = definition;
    const idempotencyKey = idempotencyKeyOf(definition);
    const task = { id, definition, committed };
    this.#inFlightById.set(id, task);
    if (idempotencyKey !== "") this.#inFlightByKey.set(idempotencyKey, task);
  }

  /** Unregisters a task once its proposal is committed or lost. */
  unregister(definition: TaskDefinition): void {
    this.#inFlightById.delete(definition.id);
    this.#inFlightByKey.delete(idempotencyKeyOf(definition));
  }

  /**
   * Waits for Redis to catch up if the submissions need it. Otherwise they would be rejected at the start of
   * every term.
   */
  waitForRedis(
    definitions: readonly TaskDefinition[],
    isResend: boolean,
  ): Promise<void> | undefined {
    return isResend || definitions.some(refersToOtherTasks)
      ? this.#parts.progress.caughtUp()
      : undefined;
  }

  /**
   * Looks up submissions in Redis, if the recent log may not be enough.
   * @param matchingFinished the submissions whose unique key also matches finished tasks. This cannot be
   *   decided when the log is applied, because a restored Redis may hold different finished tasks.
   */
  async lookUp(
    definitions: readonly TaskDefinition[],
    isResend: boolean,
    matchingFinished: readonly TaskDefinition[] = [],
  ): Promise<LookupResult> {
    if (!isResend && !definitions.some(refersToOtherTasks)) return EMPTY_LOOKUP;
    const [lookup, joining] = await Promise.all([
      this.#lookUpInScope(definitions, isResend, matchingFinished),
      this.#heldMeshWide(definitions, matchingFinished),
    ]);
    if (joining === undefined) return { ...FAILED_LOOKUP, dependencies: lookup.dependencies };
    const unmatched = joining.filter((definition) => this.find(definition, lookup) === undefined);
    if (unmatched.length === 0) return lookup;
    for (const definition of unmatched) definition.keyScope = undefined;
    return this.#lookUpInScope(definitions, isResend, matchingFinished);
  }

  /**
   * The submissions whose key belongs to their type, while a task of that type holds it in the scope of the mesh.
   * They join that scope. Every key had it by default before mesh version 9. Undefined if Redis is unavailable.
   */
  async #heldMeshWide(
    submitted: readonly TaskDefinition[],
    matchingFinished: readonly TaskDefinition[],
  ): Promise<TaskDefinition[] | undefined> {
    const { reader } = this.#parts;
    const isTyped = (task: TaskDefinition): boolean =>
      task.keyScope === KeyScope.TYPE && this.findRecent(task) === undefined;
    const typed = submitted.filter(isTyped);
    const keysOf = (name: "idempotencyKey" | "uniqueKey"): string[] =>
      typed.flatMap((task) => task[name] || []);
    const matching = matchingFinished
      .filter(isTyped)
      .map((task) => ({ ...task, keyScope: undefined }));
    const [byKey, byUniqueKey, byId] = await Promise.all([
      this.#readKeys(keysOf("idempotencyKey")),
      this.#readIfAny(keysOf("uniqueKey"), (keys) => reader.uniqueKeyOwners(keys)),
      this.#readIfAny(matching, (tasks) => reader.newestWithKey(tasks)),
    ]);
    if (byKey === undefined || byUniqueKey === undefined || byId === undefined) return undefined;
    const holderIds = [...byKey.values(), ...byUniqueKey.values(), ...byId.values()];
    const types = await this.#readIfAny(holderIds, (ids) => reader.typesOf(ids));
    if (types === undefined) return undefined;
    // An idempotency key outlives its task, whose type is then unknown. It must not run twice.
    return typed.filter(({ id, type, idempotencyKey, uniqueKey }) =>
      [byKey.get(idempotencyKey), byUniqueKey.get(uniqueKey), byId.get(id)].some(
        (holderId) => holderId !== undefined && (types.get(holderId) ?? type) === type,
      ),
    );
  }

  async #lookUpInScope(
    definitions: readonly TaskDefinition[],
    isResend: boolean,
    matchingFinished: readonly TaskDefinition[],
  ): Promise<LookupResult> {
    const recent = definitions.map((definition) => this.findRecent(definition));
    const unknown = definitions.filter((_, position) => recent[position] === undefined);
    // These may finish or leave the cache before the lookup ends.
    const committedIds = definitions
      .filter(
        (one, position) => recent[position]?.id === one.id && this.findInFlight(one) === undefined,
      )
      .map(({ id }) => id);
    const distinctKeys = (
      keysOf: (definition: TaskDefinition) => readonly string[],
    ): readonly string[] => [...new Set(unknown.flatMap(keysOf).filter((text) => text !== ""))];
    const { reader } = this.#parts;
    const [storedIds, keys, uniqueKeyOwners, retainedMatches, dependencies] = await Promise.all([
      isResend && unknown.length > 0 ? this.#storedIds(unknown) : new Set<string>(),
      this.#readKeys(distinctKeys((task) => [idempotencyKeyOf(task)])),
      this.#readIfAny(
        distinctKeys((task) => [uniqueKeyOf(task)]),
        (keys) => reader.uniqueKeyOwners(keys),
      ),
      this.#readIfAny(matchingFinished, (tasks) => reader.newestWithKey(tasks)),
      this.#checkDependencies(distinctKeys(({ after }) => after)),
    ]);
    // A resent task may exist although a later one has its key, so a key proves nothing without the IDs.
    if (storedIds === undefined) return { ...FAILED_LOOKUP, dependencies };
    return {
      storedIds: new Set([...storedIds, ...committedIds]),
      keys,
      uniqueKeyOwners,
      retainedMatches,
      dependencies,
    };
  }

  /**
   * Call it before a lookup. The returned function reports whether the lookup must be repeated, because another
   * submission has since used one of the idempotency keys and only Redis knows which task it resolved to.
   */
  watchKeys(submitted: readonly TaskDefinition[]): () => boolean {
    const { definitions, now } = this.#parts;
    const lastUseOf = (task: TaskDefinition): ExistingTask | string | undefined =>
      this.findInFlight(task) ?? definitions.getByKey(idempotencyKeyOf(task), now())?.id;
    const keyed = submitted.filter(({ idempotencyKey }) => idempotencyKey !== "");
    const before = keyed.map(lastUseOf);
    return () =>
      keyed.some(
        (task, at) => lastUseOf(task) !== before[at] && this.findRecent(task) === undefined,
      );
  }

  /** If the recent log has one of the idempotency keys, Redis must apply that submission first. */
  async #readKeys(keys: readonly string[]): Promise<ReadonlyMap<string, string> | undefined> {
    const { definitions, reader, progress, proposer, now } = this.#parts;
    const isLogged = keys.some((key) => definitions.getByKey(key, now()) !== undefined);
    if (isLogged && !(this.#isReadable() && (await progress.reached(proposer.lastIndex))))
      return undefined;
    return this.#readIfAny(keys, () => reader.idempotent(keys, now()));
  }

  /**
   * Checks which dependencies exist. The recent log does not show whether retention has removed a task, so
   * Redis is queried too.
   */
  async #checkDependencies(
    ids: readonly string[],
  ): Promise<ReadonlyMap<string, boolean> | undefined> {
    const { reader, speculativeState, progress, proposer } = this.#parts;
    const exists = new Map(ids.map((id) => [id, true]));
    const unconfirmed = ids.filter(
      (id) => !this.#inFlightById.has(id) && !speculativeState.isInMemory(id),
    );
    if (unconfirmed.length === 0) return exists;
    const wasKnown = new Set(unconfirmed.filter((id) => this.#isKnown(id)));
    await proposer.lastExpiry;
    const index = proposer.lastIndex;
    const isReadable = (await this.#read(() => Promise.resolve(true))) ?? false;
    if (!isReadable || !(await progress.reached(index))) return undefined;
    const storedIds = await this.#read(() => reader.existing(unconfirmed));
    if (storedIds === undefined) return undefined;
    for (const id of unconfirmed) {
      // An earlier slice of the same request may be submitting the unknown task right now.
      if (!storedIds.has(id) && !wasKnown.has(id)) exists.delete(id);
      else exists.set(id, storedIds.has(id));
    }
    return exists;
  }

  /**
   * By submission ID: the task that Redis would merge it into, let it follow or let its parent adopt. Undefined if Redis
   * is unavailable.
   */
  async holdersOf(
    definitions: readonly TaskDefinition[],
    { uniqueKeyOwners }: LookupResult,
  ): Promise<ReadonlyMap<string, Task | undefined> | undefined> {
    const { reader } = this.#parts;
    const holderOf = async (task: TaskDefinition): Promise<Task | undefined> => {
      if (task.debounce === undefined)
        return reader.getTask(uniqueKeyOwners?.get(uniqueKeyOf(task)) ?? "");
      const filter = { debounceKey: task.debounce.key, queues: [task.queue], types: [task.type] };
      return (await reader.list({ ...filter, statuses: UNFINISHED_STATUSES, limit: 1 })).tasks[0];
    };
    const mayMatch = (task: TaskDefinition): boolean =>
      task.debounce !== undefined || uniqueKeyOwners?.has(uniqueKeyOf(task)) === true;
    const holders = new Map<string, Task | undefined>();
    for (const group of readGroups(definitions.filter(mayMatch))) {
      const tasks = await this.#read(() => Promise.all(group.map(holderOf)));
      if (tasks === undefined) return undefined;
      for (const [at, { id }] of group.entries()) holders.set(id, tasks[at]);
    }
    return holders;
  }

  /** Returns the task in flight that a submission duplicates, if any. */
  findInFlight(definition: TaskDefinition): ExistingTask | undefined {
    const idempotencyKey = idempotencyKeyOf(definition);
    const byKey = idempotencyKey === "" ? undefined : this.#inFlightByKey.get(idempotencyKey);
    return this.#inFlightById.get(definition.id) ?? byKey;
  }

  /** Returns the task that a submission duplicates, if it can be found without Redis. */
  findRecent(submitted: TaskDefinition): ExistingTask | undefined {
    const inFlight = this.findInFlight(submitted);
    if (inFlight !== undefined) return inFlight;
    const { id } = submitted;
    const idempotencyKey = idempotencyKeyOf(submitted);
    const { definitions, speculativeState, now } = this.#parts;
    const byKey = idempotencyKey === "" ? undefined : definitions.getByKey(idempotencyKey, now());
    const definition = definitions.get(id) ?? byKey;
    // Only Redis knows whether a submission with a unique or debounce key created a task, until it finishes.
    if (
      definition !== undefined &&
      (!mayMatchExisting(definition) || definitions.hasFinished(id))
    ) {
      return { id: definition.id, definition, committed: COMMITTED };
    }
    // The definition may have been evicted, but a task in memory must still not be duplicated.
    if (!speculativeState.isInMemory(id)) return undefined;
    return { id, definition: undefined, committed: COMMITTED };
  }

  /** Returns the task that a submission duplicates, or undefined if it is new. */
  find(
    definition: TaskDefinition,
    { storedIds, keys, uniqueKeyOwners, retainedMatches }: LookupResult,
  ): ExistingTask | undefined {
    const recent = this.findRecent(definition);
    if (recent !== undefined) return recent;
    const { id } = definition;
    const storedId = storedIds?.has(id) === true ? id : keys?.get(idempotencyKeyOf(definition));
    if (storedId !== undefined) {
      return { id: storedId, definition: undefined, committed: COMMITTED, isStored: true };
    }
    const ownerId = uniqueKeyOwners?.get(uniqueKeyOf(definition)) ?? retainedMatches?.get(id);
    // An adoption changes the parent, so the submission must enter the log.
    if (ownerId === undefined || (definition.adoptsDuplicate === true && ownerId !== id))
      return undefined;
    return {
      id: ownerId,
      definition: undefined,
      committed: COMMITTED,
      isKeyHolder: ownerId !== id,
    };
  }

  /**
   * Returns the reason to reject a new submission, if any. A key that cannot be looked up might create a
   * duplicate task, and all dependencies must exist.
   *
   * @param earlierIds the earlier items of the same request
   */
  rejectionOf(
    { id: taskId, idempotencyKey, uniqueKey, debounce, after, parent, joinsParent }: TaskDefinition,
    { storedIds, keys, uniqueKeyOwners, retainedMatches, dependencies }: LookupResult,
    earlierIds: ReadonlySet<string>,
  ): QueueError | undefined {
    // A parent may resubmit its children much later. The cache is sure to have them only if it still has the
    // parent.
    if (
      storedIds === undefined &&
      joinsParent === true &&
      this.#parts.definitions.get(parent) === undefined
    ) {
      return redisRequiredError("look up the children of the parent");
    }
    if (storedIds === undefined && joinsParent !== true && this.#mayPredateCache(taskId))
      return redisRequiredError("look up the resent task");
    if (keys === undefined && idempotencyKey !== "") return redisRequiredError("look up the key");
    if ((uniqueKeyOwners === undefined || retainedMatches === undefined) && uniqueKey !== "")
      return redisRequiredError("look up the uniqueKey");
    if (debounce !== undefined && !this.#isReadable())
      return redisRequiredError("look up the debounce key");
    const unknown = after.find(
      (id) => !earlierIds.has(id) && !(dependencies?.get(id) ?? this.#certainlyExists(id)),
    );
    if (unknown === undefined) return undefined;
    if (dependencies === undefined) return redisRequiredError("look up the tasks in after");
    return new QueueError(
      "invalid_field",
      `after refers to task ${unknown}, which does not exist or was removed: omit it`,
      { field: "after" },
    );
  }

  /** Whether the first try of a resend may be missing from the cache. An ID starts with the time of its creation. */
  #mayPredateCache(id: string): boolean {
    const { definitions, now } = this.#parts;
    const firstIdAt = (atMs: number): string => encodeTime(Math.max(0, Math.floor(atMs)));
    return (
      id >= firstIdAt(now() - RESEND_WINDOW_MS) && id < firstIdAt(definitions.missingThroughMs + 1)
    );
  }

  #isReadable(): boolean {
    try {
      this.#parts.progress.readableIndex();
      return true;
    } catch (error) {
      if (!isRedisFailure(error)) throw error;
      return false;
    }
  }

  #certainlyExists(id: string): boolean {
    const { speculativeState, definitions } = this.#parts;
    return this.#isKnown(id) && (speculativeState.isInMemory(id) || !definitions.mayBeRemoved(id));
  }

  /** Whether the task is known to exist without querying Redis. */
  #isKnown(id: string): boolean {
    const { speculativeState, definitions } = this.#parts;
    if (this.#inFlightById.has(id) || speculativeState.isInMemory(id)) return true;
    const definition = definitions.get(id);
    return definition !== undefined && !mayMatchExisting(definition);
  }

  /** Looks up IDs that an earlier leader may have acknowledged. Undefined if Redis is unavailable. */
  #storedIds(definitions: readonly TaskDefinition[]): Promise<ReadonlySet<string> | undefined> {
    const ids = definitions.map(({ id }) => id);
    const { reader, now } = this.#parts;
    return this.#read(async () => {
      // The opposite order would miss a task that is removed between the reads.
      const [existing, lists] = await Promise.all([
        reader.existing(ids),
        reader.idempotent([...new Set(ids.flatMap(resendKeys))], now()),
      ]);
      if (lists.size === 0) return existing;
      const removed = ids.filter((id) =>
        resendKeys(id).some((key) => lists.get(key)?.includes(id)),
      );
      return new Set([...existing, ...removed]);
    });
  }

  /** Undefined if Redis was needed and did not respond. */
  async #readIfAny<Name>(
    names: readonly Name[],
    read: (names: readonly Name[]) => Promise<ReadonlyMap<string, string>>,
  ): Promise<ReadonlyMap<string, string> | undefined> {
    return names.length === 0 ? new Map() : this.#read(() => read(names));
  }

  /** Undefined if Redis is unavailable or has lost writes. */
  async #read<T>(read: () => Promise<T>): Promise<T | undefined> {
    const { reader, progress } = this.#parts;
    try {
      return await reader.readAtIndex(progress.readableIndex(), read);
    } catch (error) {
      if (!isRedisFailure(error)) throw error;
      return undefined;
    }
  }
}

/** Whether the task has a key or dependencies, which may refer to tasks older than the recent log. */
function refersToOtherTasks(task: TaskDefinition): boolean {
  return task.idempotencyKey !== "" || mayMatchExisting(task) || task.after.length > 0;
}

function redisRequiredError(action: string): QueueError {
  return new QueueError("redis_unavailable", `Redis is needed to ${action}`, {
    retryAfterMs: 1_000,
  });
}
