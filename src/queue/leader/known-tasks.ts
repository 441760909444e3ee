// Recognises submissions that were sent before: by what is under way, by the log's recent part, and by
// Redis where these may not suffice.
import type { Task, TaskDefinition } from "../../gen/mesh/v1/task.js";
import { QueueError } from "../../contract/errors.js";
import { isUnserved } from "../redis/errors.js";
import type { DefinitionCache } from "../state/definition-cache.js";
import { idempotencyKeyOf, mayMatchExisting, uniqueKeyOf } from "../state/definition-rules.js";
import type { EntryProposer } from "./entry-proposer.js";
import type { SpeculativeState } from "./speculative-state.js";

export interface SubmissionReader {
  /** What `read` reads; throws RedisUnavailable where what answers does not reflect the log up to `index`. */
  reflecting<T>(index: number, read: () => Promise<T>): Promise<T>;
  /** Tasks that have not ended, by the unique key that they hold. */
  holders(uniqueKeys: readonly string[]): Promise<ReadonlyMap<string, string>>;
  /** By the ID of each submission, the newest task that has its unique key, finished or not. */
  newestWithKey(tasks: readonly TaskDefinition[]): Promise<ReadonlyMap<string, string>>;
  getTask(id: string): Promise<Task | undefined>;
  existing(ids: readonly string[]): Promise<ReadonlySet<string>>;
  idempotent(keys: readonly string[], atMs: number): Promise<ReadonlyMap<string, string>>;
}

/** How far Redis may be trusted. */
export interface ReadableRedis {
  /**
   * Log index that Redis reflects where it is written.
   * @throws RedisUnavailable unless it shows what earlier leaders acknowledged
   */
  readableIndex(): number;
  /** True once Redis reflects the log up to `index`; false where it does not in time. */
  reached(index: number): Promise<boolean>;
  /** Resolves when a new leader can read Redis, or has waited long enough for that. */
  caughtUp(): Promise<void>;
}

export interface KnownTasksParts {
  readonly definitions: DefinitionCache;
  readonly reader: SubmissionReader;
  readonly speculativeState: Pick<SpeculativeState, "isInMemory">;
  readonly progress: ReadableRedis;
  readonly proposer: Pick<EntryProposer, "lastExpiry" | "lastIndex">;
  readonly now: () => number;
}

/** Under which entry submissions were committed. */
export interface Proposed {
  readonly index: number;
  /** Of those with a unique key: the task that it is, or why that is not known. */
  readonly decided: ReadonlyMap<string, string | QueueError>;
}

/** A task that is the one asked for, because it was submitted before. */
export interface Known {
  readonly id: string;
  readonly definition: TaskDefinition | undefined;
  /** Redis told of it. */
  readonly isStored?: boolean;
  /** Resolves once it is committed; undefined where it was long since. */
  readonly committed: Promise<Proposed | undefined>;
}

/** What Redis knows of submissions. */
export interface LookedUp {
  /** Undefined if Redis was needed and did not respond. */
  readonly stored: ReadonlySet<string> | undefined;
  /** Undefined where Redis is needed to know, and does not answer. */
  readonly keys: ReadonlyMap<string, string> | undefined;
  readonly holders: ReadonlyMap<string, string> | undefined;
  /** For the submissions that also match finished tasks, by their ID. */
  readonly retained: ReadonlyMap<string, string> | undefined;
  /** Whether each task in `after` exists; undefined if Redis was needed and did not respond. */
  readonly awaited: ReadonlyMap<string, boolean> | undefined;
}

const COMMITTED = Promise.resolve(undefined);

/** Of submissions that name nothing which Redis alone may know. */
const NOTHING_LOOKED_UP: LookedUp = {
  stored: new Set(),
  keys: new Map(),
  holders: new Map(),
  retained: new Map(),
  awaited: new Map(),
};

export class KnownTasks {
  readonly #parts: KnownTasksParts;
  /**
   * What is being proposed, by id and by idempotency key: a second one waits for the first. Bounded by
   * what the leader lets wait for the log.
   */
  readonly #underWayById = new Map<string, Known>();
  readonly #underWayByKey = new Map<string, Known>();

  constructor(parts: KnownTasksParts) {
    this.#parts = parts;
  }

  /** A new task is being proposed. */
  begin(definition: TaskDefinition, committed: Promise<Proposed>): void {
    const { id } = definition;
    const idempotencyKey = idempotencyKeyOf(definition);
    const known = { id, definition, committed };
    this.#underWayById.set(id, known);
    if (idempotencyKey !== "") this.#underWayByKey.set(idempotencyKey, known);
  }

  /** It is committed, or lost. */
  end(definition: TaskDefinition): void {
    this.#underWayById.delete(definition.id);
    this.#underWayByKey.delete(idempotencyKeyOf(definition));
  }

  /** Submissions that need Redis would otherwise be rejected in the first moments of every term. */
  ready(definitions: readonly TaskDefinition[], resend: boolean): Promise<void> | undefined {
    return resend || definitions.some(namesOthers) ? this.#parts.progress.caughtUp() : undefined;
  }

  /**
   * What Redis knows of submissions: asked only where the log's recent part may not suffice.
   * @param matchingFinished those whose unique key also matches finished tasks. Applying the log cannot decide
   *   that, because a restored Redis may hold other finished tasks.
   */
  async lookUp(
    definitions: readonly TaskDefinition[],
    resend: boolean,
    matchingFinished: readonly TaskDefinition[] = [],
  ): Promise<LookedUp> {
    if (!resend && !definitions.some(namesOthers)) return NOTHING_LOOKED_UP;
    const unknown = definitions.filter((definition) => this.recent(definition) === undefined);
    const texts = (of: (definition: TaskDefinition) => readonly string[]): readonly string[] => [
      ...new Set(unknown.flatMap(of).filter((text) => text !== "")),
    ];
    const { reader, now } = this.#parts;
    const [stored, keys, holders, retained, awaited] = await Promise.all([
      resend && unknown.length > 0 ? this.#storedIds(unknown) : new Set<string>(),
      this.#asked(
        texts((task) => [idempotencyKeyOf(task)]),
        new Map<string, string>(),
        (keys) => reader.idempotent(keys, now()),
      ),
      this.#asked(
        texts((task) => [uniqueKeyOf(task)]),
        new Map<string, string>(),
        (keys) => reader.holders(keys),
      ),
      this.#asked(matchingFinished, new Map<string, string>(), (tasks) =>
        reader.newestWithKey(tasks),
      ),
      this.#existing(texts(({ after }) => after)),
    ]);
    return { stored, keys, holders, retained, awaited };
  }

  /** The recent log cannot tell whether retention has removed a task, so Redis is asked about it too. */
  async #existing(ids: readonly string[]): Promise<ReadonlyMap<string, boolean> | undefined> {
    const { reader, speculativeState, progress, proposer } = this.#parts;
    const exists = new Map(ids.map((id) => [id, true]));
    const asked = ids.filter(
      (id) => !this.#underWayById.has(id) && !speculativeState.isInMemory(id),
    );
    if (asked.length === 0) return exists;
    const wasKnown = new Set(asked.filter((id) => this.#isKnown(id)));
    await proposer.lastExpiry;
    const index = proposer.lastIndex;
    const isReadable = (await this.#read(() => Promise.resolve(true))) ?? false;
    if (!isReadable || !(await progress.reached(index))) return undefined;
    const stored = await this.#read(() => reader.existing(asked));
    if (stored === undefined) return undefined;
    for (const id of asked) {
      // An earlier slice of the same request may be submitting an unknown one right now.
      if (!stored.has(id) && !wasKnown.has(id)) exists.delete(id);
      else exists.set(id, stored.has(id));
    }
    return exists;
  }

  /** The task that a submission is and that is being proposed. */
  underWay(definition: TaskDefinition): Known | undefined {
    const idempotencyKey = idempotencyKeyOf(definition);
    const ofKey = idempotencyKey === "" ? undefined : this.#underWayByKey.get(idempotencyKey);
    return this.#underWayById.get(definition.id) ?? ofKey;
  }

  /** The task that a submission is, as far as is known without Redis. */
  recent(asked: TaskDefinition): Known | undefined {
    const underWay = this.underWay(asked);
    if (underWay !== undefined) return underWay;
    const { id } = asked;
    const idempotencyKey = idempotencyKeyOf(asked);
    const { definitions, speculativeState, now } = this.#parts;
    const ofKey = idempotencyKey === "" ? undefined : definitions.ofKey(idempotencyKey, now());
    const definition = definitions.get(id) ?? ofKey;
    // The log does not tell whether one with a unique or debounce key became a task: Redis does.
    if (definition !== undefined && !mayMatchExisting(definition)) {
      return { id: definition.id, definition, committed: COMMITTED };
    }
    // Its definition may be forgotten long since: a second one must not be made all the same.
    if (!speculativeState.isInMemory(id)) return undefined;
    return { id, definition: undefined, committed: COMMITTED };
  }

  /** The task that a submission is, where it is not new. */
  known(
    definition: TaskDefinition,
    { stored, keys, holders, retained }: LookedUp,
  ): Known | undefined {
    const recent = this.recent(definition);
    if (recent !== undefined) return recent;
    const { id } = definition;
    const known = stored?.has(id) === true ? id : keys?.get(idempotencyKeyOf(definition));
    if (known !== undefined) {
      return { id: known, definition: undefined, committed: COMMITTED, isStored: true };
    }
    const holder = holders?.get(uniqueKeyOf(definition)) ?? retained?.get(id);
    // An adoption changes the parent, so the submission must enter the log.
    if (holder === undefined || (definition.adoptsDuplicate === true && holder !== id))
      return undefined;
    return { id: holder, definition: undefined, committed: COMMITTED };
  }

  /**
   * Why a submission that is not known is refused: a key that may have been used before might become
   * two tasks, and what it waits for must be there.
   *
   * @param before items of the same request that come first
   */
  rejectionOf(
    { idempotencyKey, uniqueKey, debounce, after, parent, joinsParent }: TaskDefinition,
    { stored, keys, holders, retained, awaited }: LookedUp,
    before: ReadonlySet<string>,
  ): QueueError | undefined {
    // A parent resubmits its children long afterwards. The cache has them only if it still has the parent.
    if (
      stored === undefined &&
      joinsParent === true &&
      this.#parts.definitions.get(parent) === undefined
    ) {
      return redisNeeded("look up the children of the parent");
    }
    if (keys === undefined && idempotencyKey !== "") return redisNeeded("look up the key");
    if ((holders === undefined || retained === undefined) && uniqueKey !== "")
      return redisNeeded("look up the uniqueKey");
    if (debounce !== undefined && !this.#isReadable())
      return redisNeeded("look up the debounce key");
    const unknown = after.find(
      (id) => !before.has(id) && !(awaited?.get(id) ?? this.#surelyExists(id)),
    );
    if (unknown === undefined) return undefined;
    if (awaited === undefined) return redisNeeded("look up the tasks in after");
    return new QueueError(
      "invalid_field",
      `after refers to task ${unknown}, which does not exist or was removed: omit it`,
      { field: "after" },
    );
  }

  #isReadable(): boolean {
    try {
      this.#parts.progress.readableIndex();
      return true;
    } catch (error) {
      if (!isUnserved(error)) throw error;
      return false;
    }
  }

  #surelyExists(id: string): boolean {
    const { speculativeState, definitions } = this.#parts;
    return this.#isKnown(id) && (speculativeState.isInMemory(id) || !definitions.mayBeRemoved(id));
  }

  /** Whether there is a task with this id, as far as is known without Redis. */
  #isKnown(id: string): boolean {
    const { speculativeState, definitions } = this.#parts;
    if (this.#underWayById.has(id) || speculativeState.isInMemory(id)) return true;
    const definition = definitions.get(id);
    return definition !== undefined && !mayMatchExisting(definition);
  }

  /**
   * The same ids may have been acknowledged by an earlier leader. Without Redis the log's recent
   * part must do: it holds far more than a client's retries span.
   */
  #storedIds(definitions: readonly TaskDefinition[]): Promise<ReadonlySet<string> | undefined> {
    const ids = definitions.map(({ id }) => id);
    return this.#read(() => this.#parts.reader.existing(ids));
  }

  /** Undefined where Redis is needed to know, and does not answer. */
  async #asked<Name, T>(
    names: readonly Name[],
    nothing: T,
    ask: (names: readonly Name[]) => Promise<T>,
  ): Promise<T | undefined> {
    return names.length === 0 ? nothing : this.#read(() => ask(names));
  }

  /** Undefined where Redis does not answer, also where it is behind what was written. */
  async #read<T>(read: () => Promise<T>): Promise<T | undefined> {
    const { reader, progress } = this.#parts;
    try {
      return await reader.reflecting(progress.readableIndex(), read);
    } catch (error) {
      if (!isUnserved(error)) throw error;
      return undefined;
    }
  }
}

/** Whether it has a key, or waits for tasks, that may be known from long ago. */
function namesOthers(task: TaskDefinition): boolean {
  return task.idempotencyKey !== "" || mayMatchExisting(task) || task.after.length > 0;
}

function redisNeeded(what: string): QueueError {
  return new QueueError("redis_unavailable", `Redis is needed to ${what}`, {
    retryAfterMs: 1_000,
  });
}
