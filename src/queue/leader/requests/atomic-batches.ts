// Submits a batch as one Submit command, or rejects it as a whole.
//
// Redis applies a Submit item by item and cannot undo one, so everything that could reject an item is decided
// before the proposal. An item that matches an existing task creates nothing, and the items that depend on
// it wait for that task instead. This requires that Redis creates every new item that others depend on. The
// leader therefore watches the log from the lookup of the keys to the proposal, and starts again if an entry may
// have taken one of them.
import { setTimeout as sleep } from "node:timers/promises";
import { notLeaderError, QueueError } from "../../../contract/errors.js";
import { itemError } from "../../../contract/input/atomic-batch.js";
import type { Command } from "../../../gen/mesh/v1/command.js";
import { OnDependencyFailure, type TaskDefinition, TaskStatus } from "../../../gen/mesh/v1/task.js";
import type { SubmitTaskResult, SubmitTasksRequest } from "../../../gen/mesh/v1/task_service.js";
import { idempotencyKeyOf, keyRecordOf } from "../../state/definition-rules.js";
import {
  allKeysOf,
  ConflictWatch,
  conflictError,
  idempotencyName,
  keysOf,
  uniqueName,
} from "./conflict-watch.js";
import { holderOf, type KeyHolder, requireMatchable } from "./key-owners.js";
import {
  type CommitResult,
  type Deduplicator,
  type DeduplicatorParts,
  type ExistingTask,
  type LookupResult,
  readGroups,
} from "./deduplicator.js";
import type { LimitUsers } from "../../controls/limit-users.js";
import type { EntryProposer } from "../scheduler/entry-proposer.js";
import type { WholeSubmit } from "../scheduler/outgoing-commands.js";
import { SimilarTasks, type SubmissionResponses } from "./submission-responses.js";

/** How long a batch starts again while other calls keep changing the tasks that it refers to. */
const CONFLICT_TIMEOUT_MS = 5_000;
/** How often a resend of a stored batch checks whether Redis is available. */
const REDIS_POLL_MS = 100;
const RETRY = { retryAfterMs: 1_000 };

export interface AtomicBatchesParts extends Pick<
  DeduplicatorParts,
  "definitions" | "progress" | "now"
> {
  readonly proposer: Pick<EntryProposer, "isClosed" | "lastExpiry" | "lastIndex">;
  readonly limitUsers: Pick<LimitUsers, "errorOf">;
  readonly deduplicator: Deduplicator;
  readonly responses: SubmissionResponses;
  /** Registers the tasks as in flight, and commits them in one entry. */
  readonly propose: (tasks: readonly TaskDefinition[], whole: WholeSubmit) => Promise<CommitResult>;
}

/** What an item resolves to. */
type Match =
  | { readonly kind: "new"; readonly position: number; readonly definition: TaskDefinition }
  | { readonly kind: "existing"; readonly position: number; readonly existing: ExistingTask }
  /** It has the ID or a key of the earlier item `first`. */
  | { readonly kind: "repeat"; readonly first: FirstMatch };
type FirstMatch = Exclude<Match, { readonly kind: "repeat" }>;

/** The results of the items that match an existing task, by position. */
type ExistingResults = ReadonlyMap<number, SubmitTaskResult>;

export class AtomicBatches {
  readonly #parts: AtomicBatchesParts;
  /** Bounded by the batches in flight. */
  readonly #watches = new Set<ConflictWatch>();

  constructor(parts: AtomicBatchesParts) {
    this.#parts = parts;
  }

  /** Call with the commands of every entry that is proposed. */
  trackEntry(commands: readonly Command[]): void {
    for (const watch of this.#watches) for (const command of commands) watch.see(command);
  }

  /**
   * @param items the validated items of the request
   * @param guard see `WholeSubmit`
   * @throws QueueError naming the item if one is rejected, "overloaded", "not_leader", "outcome_unknown"
   */
  async submit(
    request: SubmitTasksRequest,
    items: readonly TaskDefinition[],
    guard?: WholeSubmit["guard"],
  ): Promise<SubmitTaskResult[]> {
    const { deduplicator, definitions, proposer, now } = this.#parts;
    await deduplicator.waitForRedis(items, request.resend);
    const isExact = needsExactKeys(request, items) && items.some((item) => keysOf(item).length > 0);
    const isWatched = isExact || items.some(({ exclusiveKeys }) => exclusiveKeys);
    const deadlineMs = now() + CONFLICT_TIMEOUT_MS;
    do {
      const watch = isWatched ? new ConflictWatch(items, isExact) : undefined;
      if (watch !== undefined) this.#watches.add(watch);
      try {
        const results = await this.#attempt(request, items, watch, guard);
        if (results !== undefined) return results;
      } catch (error) {
        if (error instanceof QueueError && error.code === "redis_unavailable") {
          if (proposer.isClosed) throw notLeaderError();
          // Redis may be busy applying this very batch, if an earlier leader committed it.
          const isStored = items.some(({ id }) => definitions.get(id) !== undefined);
          if (!isStored || now() + REDIS_POLL_MS >= deadlineMs) throw error;
          await sleep(REDIS_POLL_MS);
        } else if (error !== watch?.error) throw error;
      } finally {
        if (watch !== undefined) this.#watches.delete(watch);
      }
    } while (now() < deadlineMs);
    throw conflictError();
  }

  /** Returns undefined if nothing was proposed because another call interfered. */
  async #attempt(
    request: SubmitTasksRequest,
    items: readonly TaskDefinition[],
    watch: ConflictWatch | undefined,
    guard: WholeSubmit["guard"],
  ): Promise<SubmitTaskResult[] | undefined> {
    const { deduplicator, proposer, progress, propose } = this.#parts;
    const { lastExpiry } = proposer;
    if (watch !== undefined) {
      await lastExpiry;
      if (!(await progress.reached(proposer.lastIndex))) throw keysUnavailableError();
    }
    // A task in flight may never be created, so no item may resolve to it yet.
    const inFlight = new Set(
      items.flatMap((one) => deduplicator.findInFlight(one)?.committed ?? []),
    );
    if (inFlight.size > 0) return Promise.allSettled(inFlight).then(() => undefined);
    const hasKeyChanged = deduplicator.watchKeys(items);
    const lookup = await this.#lookUp(request, items);
    if (items.some((item) => deduplicator.findInFlight(item) !== undefined)) return undefined;
    const { matches, keyRecords } = this.#match(items, lookup);
    const existing = await this.#readExisting(request, items, matches);
    await this.#requireMatchable(request, items, matches, existing, lookup);

    // Do not await between here and the proposal, so that no other submission can interleave.
    const isNewlyKnown = (match: Match): boolean =>
      match.kind === "new" && deduplicator.findRecent(match.definition) !== undefined;
    if (matches.some(isNewlyKnown)) return undefined;
    // An item resolves to the holder of its unique key only while its idempotency key is unused.
    if (keyRecords.some((one) => deduplicator.findRecent(one) !== undefined)) return undefined;
    if (keyRecords.length > 0 && hasKeyChanged()) return undefined;
    const tasks = this.#newTasks(items, matches, existing, lookup);
    const newIds = new Set(tasks.map(({ id }) => id));
    const dependencies = tasks.flatMap(({ after }) => after.filter((id) => !newIds.has(id)));
    // Retention may have removed a dependency after it was looked up.
    if (dependencies.length > 0 && lastExpiry !== proposer.lastExpiry) return undefined;
    const commit = await propose([...tasks, ...keyRecords], {
      check: watch && (() => watch.check(dependencies)),
      guard,
    });
    return this.#respond(request, matches, tasks, existing, commit);
  }

  /** Dependencies within the batch need no lookup. */
  async #lookUp(
    request: SubmitTasksRequest,
    items: readonly TaskDefinition[],
  ): Promise<LookupResult> {
    const earlierIds = new Set<string>();
    const external = items.map((item) => {
      const after = item.after.filter((id) => !earlierIds.has(id));
      earlierIds.add(item.id);
      return after.length === item.after.length ? item : { ...item, after };
    });
    const matchingIds = new Set(
      items.filter((_, at) => request.items[at]?.matchesFinished === true).map(({ id }) => id),
    );
    const lookups: LookupResult[] = [];
    for (const group of readGroups(external)) {
      const matchingFinished = group.filter(({ id }) => matchingIds.has(id));
      lookups.push(await this.#parts.deduplicator.lookUp(group, request.resend, matchingFinished));
    }
    return mergeLookups(lookups);
  }

  #match(
    items: readonly TaskDefinition[],
    lookup: LookupResult,
  ): { matches: Match[]; keyRecords: TaskDefinition[] } {
    const { deduplicator } = this.#parts;
    const firstByName = new Map<string, FirstMatch>();
    const keyRecords: TaskDefinition[] = [];
    const recordKey = (item: TaskDefinition, holder: FirstMatch): void => {
      if (item.idempotencyKey === "") return;
      // The key may already refer to another task, which takes precedence over the holder.
      if (lookup.keys === undefined) throw keysUnavailableError();
      firstByName.set(idempotencyName(item), holder);
      keyRecords.push(keyRecordOf(item, taskIdOf(holder)));
    };
    const matches = items.map((definition, position): Match => {
      const { id } = definition;
      const first = firstByName.get(id) ?? firstByName.get(idempotencyName(definition));
      if (first !== undefined) return { kind: "repeat", first };
      const existing = deduplicator.find(definition, lookup);
      // An adoption changes the parent, so the submission must enter the log.
      const mayRepeat = existing?.id !== id && definition.adoptsDuplicate !== true;
      const holder = mayRepeat ? firstByName.get(uniqueName(definition)) : undefined;
      const idOfKey = lookup.keys?.get(idempotencyKeyOf(definition));
      if (holder !== undefined && idOfKey === taskIdOf(holder))
        return { kind: "repeat", first: holder };
      if (holder !== undefined && idOfKey === undefined && existing?.definition === undefined) {
        recordKey(definition, holder);
        return { kind: "repeat", first: holder };
      }
      const match: FirstMatch =
        existing === undefined
          ? { kind: "new", position, definition }
          : { kind: "existing", position, existing };
      firstByName.set(id, match);
      if (existing?.isKeyHolder === true) recordKey(definition, match);
      // In a resend, an item keeps the keys that it had when it was new, even if it has finished since.
      if ((existing?.id ?? id) === id)
        for (const key of keysOf(definition)) firstByName.set(key, match);
      return match;
    });
    return { matches, keyRecords };
  }

  /** Reads the matched tasks before the proposal, because one that is gone rejects the batch. */
  async #readExisting(
    request: SubmitTasksRequest,
    items: readonly TaskDefinition[],
    matches: readonly Match[],
  ): Promise<ExistingResults> {
    const { brief, resend, within } = request;
    const { responses } = this.#parts;
    const neededIds = new Set(
      matches.flatMap((one) => (one.kind === "new" ? one.definition.after : [])),
    );
    const read = async (
      item: TaskDefinition,
      existing: ExistingTask,
    ): Promise<SubmitTaskResult> => {
      const isResent = existing.id === item.id && !neededIds.has(item.id);
      const isBrief = isResent && resend && brief === true && item.parent === "";
      const result = await responses
        .forDuplicate(item, existing, { isResend: isResent, isBrief })
        .catch((error: unknown) => {
          if (!isResent) throw error;
          // This batch was stored before. An error would claim that it was not.
          const definition = existing.definition ?? item;
          return responses.forDuplicate(
            item,
            { ...existing, definition },
            { isResend: true, isBrief: true },
          );
        });
      requireMatchable(item, request.items[0], holderOf(result));
      const queue = result.outcome?.$case === "submitted" ? result.outcome.value.task?.queue : "";
      if (within === undefined || within.queues.includes(queue ?? "")) return result;
      throw new QueueError("gone", "it matches a task outside the queues in within");
    };
    const matched = items.flatMap((item, position) => {
      const match = matches[position];
      return match?.kind === "existing" ? { item, ...match } : [];
    });
    const results = new Map<number, SubmitTaskResult>();
    for (const group of readGroups(matched)) {
      const settled = await Promise.allSettled(
        group.map(async ({ item, position, existing }) => {
          try {
            results.set(position, await read(item, existing));
          } catch (error) {
            throw itemError(position, error);
          }
        }),
      );
      for (const one of settled) if (one.status === "rejected") throw one.reason;
    }
    return results;
  }

  /**
   * Checks the matches that `#readExisting` has not: those among the items, and those that only Redis makes.
   * @throws QueueError naming the first item that may not have its key
   */
  async #requireMatchable(
    request: SubmitTasksRequest,
    items: readonly TaskDefinition[],
    matches: readonly Match[],
    existing: ExistingResults,
    lookup: LookupResult,
  ): Promise<void> {
    const newItems = matches.flatMap((match) => (match.kind === "new" ? match.definition : []));
    const stored = await this.#parts.deduplicator.holdersOf(newItems, lookup);
    if (stored === undefined) throw keysUnavailableError();
    const firstByKey = new Map<string, TaskDefinition>();
    const holdersOf = (
      item: TaskDefinition,
      match: Match | undefined,
    ): (KeyHolder | undefined)[] => {
      if (match?.kind === "new")
        return [
          stored.get(item.id),
          ...allKeysOf(item).map((key) => firstByKey.getOrInsert(key, item)),
        ];
      if (match?.kind !== "repeat") return [];
      const { first } = match;
      return [first.kind === "new" ? first.definition : holderOf(existing.get(first.position))];
    };
    for (const [position, item] of items.entries()) {
      try {
        for (const holder of holdersOf(item, matches[position]))
          requireMatchable(item, request.items[0], holder);
      } catch (error) {
        throw itemError(position, error);
      }
    }
  }

  /**
   * The tasks to create. Their dependencies on items are replaced with the tasks that those resolve to.
   * @throws QueueError naming the first item whose keys or dependencies cannot be verified
   */
  #newTasks(
    items: readonly TaskDefinition[],
    matches: readonly Match[],
    existing: ExistingResults,
    lookup: LookupResult,
  ): TaskDefinition[] {
    const earlier = new Map<string, FirstMatch>();
    const verifiedIds = new Set<string>();
    const tasks: TaskDefinition[] = [];
    for (const [position, item] of items.entries()) {
      const match = matches[position];
      if (match?.kind === "new") {
        try {
          const ids = item.after.map((id) => {
            const dependency = earlier.get(id);
            return dependency === undefined ? id : dependencyId(item, dependency, existing);
          });
          const task = ids.length === 0 ? item : { ...item, after: [...new Set(ids)] };
          const rejection =
            this.#parts.limitUsers.errorOf(task) ??
            this.#parts.deduplicator.rejectionOf(task, lookup, verifiedIds);
          if (rejection !== undefined) throw rejection;
          tasks.push(task);
        } catch (error) {
          throw itemError(position, error);
        }
      }
      if (match === undefined) continue;
      const first = match.kind === "repeat" ? match.first : match;
      earlier.set(item.id, first);
      verifiedIds.add(taskIdOf(first));
    }
    return tasks;
  }

  async #respond(
    { brief, withoutData }: SubmitTasksRequest,
    matches: readonly Match[],
    tasks: readonly TaskDefinition[],
    existing: ExistingResults,
    commit: CommitResult,
  ): Promise<SubmitTaskResult[]> {
    const { responses } = this.#parts;
    const similarTasks = brief === true ? new SimilarTasks(withoutData) : undefined;
    const tasksById = new Map(tasks.map((task) => [task.id, task]));
    const resultOf = async (
      match: FirstMatch,
      similar?: SimilarTasks,
    ): Promise<SubmitTaskResult> => {
      const { position } = match;
      if (match.kind === "existing") return existing.get(position) ?? { outcome: undefined };
      const definition = tasksById.get(match.definition.id) ?? match.definition;
      const created = responses.forCreated({ definition, position }, commit, similar);
      return created ?? responses.forKeyConflict(definition, commit);
    };
    const results = matches.map((match) =>
      match.kind === "repeat"
        ? resultOf(match.first).then(asRepeat)
        : resultOf(match, similarTasks),
    );
    return Promise.all(results).catch((cause: unknown) => {
      if (!(cause instanceof QueueError)) throw cause;
      const message = `the atomic batch was stored, but the task of a key could not be read: ${cause.message}`;
      throw new QueueError("outcome_unknown", message, { ...RETRY, cause });
    });
  }
}

/**
 * The ID of the task that `item` must wait for in place of an earlier item.
 * @throws QueueError if that task is not known yet, or if its failure would cancel `item` immediately
 */
function dependencyId(item: TaskDefinition, match: FirstMatch, existing: ExistingResults): string {
  const prefix = `after refers to item ${match.position}`;
  if (match.kind === "new") {
    const { id, debounce, adoptsDuplicate } = match.definition;
    if (debounce === undefined && adoptsDuplicate !== true) return id;
    const kind = debounce === undefined ? "a child with a uniqueKey" : "debounced";
    const message = `${prefix}, which is ${kind} and may become another task: submit that item first`;
    throw new QueueError("invalid_field", message, { field: "after" });
  }
  const { id } = match.existing;
  const outcome = existing.get(match.position)?.outcome;
  const status = outcome?.$case === "submitted" ? outcome.value.task?.status : undefined;
  const hasFailed = status === TaskStatus.DEAD || status === TaskStatus.CANCELLED;
  if (!hasFailed || item.onDependencyFailure === OnDependencyFailure.RUN) return id;
  const message = `${prefix}, which matches the dead or cancelled task ${id}: retry that task, or use another key`;
  throw new QueueError("already_ended", message, { field: "after" });
}

/** A part of the result is unavailable if it was for any group. */
function mergeLookups(lookups: readonly LookupResult[]): LookupResult {
  const join = <Item>(parts: readonly (Iterable<Item> | undefined)[]): Item[] | undefined =>
    parts.includes(undefined) ? undefined : parts.flatMap((part) => [...(part ?? [])]);
  const mapOf = <Value>(
    partOf: (lookup: LookupResult) => ReadonlyMap<string, Value> | undefined,
  ): Map<string, Value> | undefined => {
    const entries = join(lookups.map(partOf));
    return entries && new Map(entries);
  };
  const storedIds = join(lookups.map((one) => one.storedIds));
  return {
    storedIds: storedIds && new Set(storedIds),
    keys: mapOf((one) => one.keys),
    uniqueKeyOwners: mapOf((one) => one.uniqueKeyOwners),
    retainedMatches: mapOf((one) => one.retainedMatches),
    dependencies: mapOf((one) => one.dependencies),
  };
}

function taskIdOf(match: FirstMatch): string {
  return match.kind === "new" ? match.definition.id : match.existing.id;
}

function asRepeat(result: SubmitTaskResult): SubmitTaskResult {
  if (result.outcome?.$case !== "submitted") return result;
  return { outcome: { $case: "submitted", value: { ...result.outcome.value, created: false } } };
}

/**
 * Whether the leader must know the holder of every key when it proposes. Otherwise Redis may still find one, as in
 * any batch. A scoped caller needs it because a holder in another queue rejects the batch.
 */
function needsExactKeys({ within }: SubmitTasksRequest, items: readonly TaskDefinition[]): boolean {
  if (within !== undefined) return true;
  const dependencies = new Set(items.flatMap(({ after }) => after));
  return items.some((item) => dependencies.has(item.id) && keysOf(item).length > 0);
}

function keysUnavailableError(): QueueError {
  return new QueueError("redis_unavailable", "Redis is needed to look up the keys", RETRY);
}
