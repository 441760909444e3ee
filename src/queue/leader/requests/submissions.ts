// Handles submissions. It rejects invalid ones, detects duplicates and responds once the rest are durable on a
// majority.
import { checkAtomicSize, itemError } from "../../../contract/input/atomic-batch.js";
import { ulid } from "ulid";
import type { TaskDefinition, TypeDefaults } from "../../../gen/mesh/v1/task.js";
import {
  type EditTaskRequest,
  SubmitTaskRequest,
  type SubmitTaskResult,
  type SubmitTasksRequest,
} from "../../../gen/mesh/v1/task_service.js";
import type { Writer } from "../../../gen/mesh/v1/writer.js";
import { attemptFinishedError, expiredError, QueueError } from "../../../contract/errors.js";
import { approximateTaskBytes, ITEM_CREDIT_BYTES } from "../../../contract/input/request-limits.js";
import { WRITER_FIELD } from "../../../contract/worker-protocol.js";
import { LimitUsers } from "../../controls/limit-users.js";
import type { QueueTable } from "../../state/queue-table.js";
import { isRedisFailure } from "../../redis/errors.js";
import {
  withFamilyRules,
  idempotencyKeyOf,
  keyRecordOf,
  mayMatchExisting,
  uniqueKeyOf,
} from "../../state/definition-rules.js";
import {
  defineEdit,
  defineTask,
  type SubmissionDefaults,
} from "../../../contract/input/define-task.js";
import type { Admission } from "./admission.js";
import type { Reserve, Write } from "./reserve.js";
import { alertRequestOf, defineAlert } from "./alerts.js";
import { AtomicBatches } from "./atomic-batches.js";
import type { EntryProposer } from "../scheduler/entry-proposer.js";
import { type FlowController, type ReleaseSlice } from "./flow-controller.js";
import {
  type ExistingTask,
  Deduplicator,
  type DeduplicatorParts,
  type LookupResult,
  type CommitResult,
  readGroups,
} from "./deduplicator.js";
import { foreignKeyError, holderOf, requireMatchable } from "./key-owners.js";
import type { KnownTypes } from "./known-types.js";
import type { TypeDeclarations } from "./type-declarations.js";
import {
  attemptGuard,
  ChildWithdrawn,
  endedAttemptError,
  type ParentAttemptParts,
  staleFenceError,
} from "./parent-attempts.js";
import type { WholeSubmit } from "../scheduler/outgoing-commands.js";
import {
  SimilarTasks,
  SubmissionResponses,
  type SubmissionResponsesParts,
} from "./submission-responses.js";
import type { Verdicts } from "../redis-pipeline/verdicts.js";
import { isRollback } from "../../state/assignment-rules.js";

export interface SubmissionParts extends DeduplicatorParts, SubmissionResponsesParts {
  readonly reader: DeduplicatorParts["reader"];
  readonly speculativeState: DeduplicatorParts["speculativeState"] &
    ParentAttemptParts["speculativeState"];
  readonly admission: Pick<Admission, "admitWrite">;
  /** Default: Redis is never full. */
  readonly reserve?: Pick<Reserve, "admit" | "isNeededFor">;
  readonly flowControl: Pick<FlowController, "enqueue" | "sliceBytes">;
  readonly proposer: Pick<EntryProposer, "submit" | "isClosed" | "lastExpiry" | "lastIndex">;
  readonly verdicts: Pick<Verdicts, "of">;
  readonly queues: Pick<QueueTable, "limits">;
  readonly defaults: SubmissionDefaults;
  readonly types: Pick<KnownTypes, "waitForWorkers" | "accepts" | "rejectionMessage">;
  readonly declarations: Pick<TypeDeclarations, "withDefaults" | "routeAlert">;
  /** Called for each valid submission, before it is proposed. */
  readonly onAccepted: (request: SubmitTaskRequest) => void;
  /** Fences up to this index are from before a recovery. Default: there was none. */
  readonly recoveredIndex?: number | undefined;
  /** Converts an error into the result that the client receives. */
  readonly toRejection: (error: unknown) => SubmitTaskResult;
}

interface Item {
  readonly position: number;
  definition: TaskDefinition;
  existing: ExistingTask | undefined;
  readonly guard?: WholeSubmit["guard"];
}

/** The items of a request from position `from` up to, but not including, `to`. */
interface Slice {
  readonly from: number;
  readonly to: number;
  readonly bytes: number;
}

/** What the slices of one request share. */
interface Call {
  readonly request: SubmitTasksRequest;
  readonly results: SubmitTaskResult[];
  /** IDs of the items accepted so far, which later items may depend on. */
  readonly acceptedIds: Set<string>;
  /** Redis was full when the call arrived. */
  readonly needsReserve?: boolean | undefined;
  /** Once an item must wait for memory, later ones must not overtake it. */
  exhaustion?: QueueError;
  /** By concurrency key: the rejection of an item that waits for Redis, if later ones must wait with it. */
  readonly waitingKeys?: Map<string, QueueError> | undefined;
  /** Resolves once the slices so far have been proposed. */
  proposed: Promise<void> | undefined;
}

/** The children of a task that is further below a failed one can start until the sweeps reach an ancestor. */
const MAX_BOUND_ANCESTORS = 8;

/** A placeholder until the item has a result. */
const NO_RESULT: SubmitTaskResult = { outcome: undefined };

const INTERRUPTION_CODES: ReadonlySet<string> = new Set([
  "outcome_unknown",
  "not_leader",
  "no_leader",
  "redis_unavailable",
]);

export class Submissions {
  readonly atomicBatches: AtomicBatches;
  readonly limitUsers: LimitUsers;
  readonly #parts: SubmissionParts;
  readonly #deduplicator: Deduplicator;
  readonly #responses: SubmissionResponses;

  constructor(parts: SubmissionParts) {
    this.#parts = parts;
    this.#deduplicator = new Deduplicator(parts);
    this.#responses = new SubmissionResponses(parts);
    this.limitUsers = new LimitUsers(parts.queues.limits);
    this.atomicBatches = new AtomicBatches({
      ...parts,
      deduplicator: this.#deduplicator,
      responses: this.#responses,
      limitUsers: this.limitUsers,
      propose: (tasks, whole) => {
        const items = tasks.map((definition) => ({ definition, existing: undefined }));
        return this.#proposeNew(items, whole).proposed;
      },
    });
  }

  /**
   * Returns a result for each item, in order. Items are accepted or rejected independently, unless the request is
   * atomic.
   * @param timeoutMs how long the call may wait before it starts
   * @param rule "keep-key-order" if the caller repeats the items that fail with "redis_unavailable"
   * @throws QueueError "overloaded", "not_leader", "outcome_unknown", or the error of an atomic batch's item
   */
  async submit(
    request: SubmitTasksRequest,
    timeoutMs?: number,
    rule?: "keep-key-order",
  ): Promise<SubmitTaskResult[]> {
    const { admission, reserve, flowControl, types, proposer } = this.#parts;
    const needsReserve = reserve?.isNeededFor(request.items, writerOf);
    admission.admitWrite();
    this.#rejectExpired(request);
    if (request.atomic === true) return this.#submitAtomic(request, timeoutMs);
    await types.waitForWorkers(request.items);
    const results: SubmitTaskResult[] = request.items.map(() => NO_RESULT);
    const call: Call = {
      request,
      results,
      needsReserve,
      waitingKeys: rule && new Map(),
      acceptedIds: new Set(),
      proposed: undefined,
    };
    const slices = slicesOf(request.items, flowControl.sliceBytes);
    const sizes = slices.map(({ bytes }) => bytes);
    const starts = flowControl.enqueue({ sender: request.sender, timeoutMs }, sizes);
    try {
      await Promise.all(
        slices.map((slice, index) => this.#submitSlice(call, slice, starts[index])),
      );
    } catch (error) {
      // "not_leader" would claim that no slice was committed.
      const isPartial = slices.length > 1 && call.acceptedIds.size > 0 && proposer.isClosed;
      throw isPartial ? leadershipLostError() : error;
    }
    // Fail the whole call, because clients resend a failed call in full and in order, but never resend a
    // rejected item.
    if (proposer.isClosed && results.some(isInterrupted)) throw leadershipLostError();
    return results;
  }

  async #submitAtomic(
    request: SubmitTasksRequest,
    timeoutMs?: number,
  ): Promise<SubmitTaskResult[]> {
    const { flowControl, types, now } = this.#parts;
    const { items, sender } = request;
    checkAtomicSize(items);
    this.#parts.reserve?.admit(writeOf(items));
    await types.waitForWorkers(items);
    const sizes = slicesOf(items, Infinity).map(({ bytes }) => bytes);
    const release = await flowControl.enqueue({ sender, timeoutMs }, sizes)[0];
    try {
      const nowMs = now();
      const definitions = items.map((item, position) => {
        try {
          return this.#define(item, nowMs);
        } catch (error) {
          throw itemError(position, error);
        }
      });
      return await this.atomicBatches.submit(
        request,
        definitions,
        attemptGuard(this.#parts, items),
      );
    } catch (error) {
      if (!(error instanceof ChildWithdrawn)) throw error;
      const errors = items.map((item) => endedAttemptError(this.#parts, item));
      const position = errors.findIndex((one) => one !== undefined);
      throw position < 0 ? error : itemError(position, errors[position]);
    } finally {
      release?.();
    }
  }

  /** Submits a task that the leader defined from a schedule's template. */
  async submitDefined(definition: TaskDefinition): Promise<SubmitTaskResult> {
    this.#parts.reserve?.admit({ tasks: 1, bytes: () => definition.data.length });
    this.#parts.admission.admitWrite();
    const request = { items: [], resend: false };
    const call: Call = { request, results: [], acceptedIds: new Set(), proposed: undefined };
    await this.#deduplicator.waitForRedis([definition], false);
    const lookup = await this.#deduplicator.lookUp([definition], false);
    const accepted = this.#deduplicate(
      [{ position: 0, definition, existing: undefined }],
      lookup,
      call,
    );
    await this.#respondToAll(accepted, await this.#proposeNew(accepted).proposed, call);
    return call.results[0] ?? NO_RESULT;
  }

  async #submitSlice(
    call: Call,
    slice: Slice,
    start: Promise<ReleaseSlice> | undefined,
  ): Promise<void> {
    const { resend } = call.request;
    const previous = call.proposed;
    const { promise: proposed, resolve: markProposed } = Promise.withResolvers<void>();
    call.proposed = proposed;
    const release = await start;
    try {
      const items = this.#defineAll(call, slice);
      const definitions = items.map(({ definition }) => definition);
      await this.#deduplicator.waitForRedis(definitions, resend);
      const matchingFinished = items
        .filter(({ position }) => call.request.items[position]?.matchesFinished === true)
        .map(({ definition }) => definition);
      const { proposer } = this.#parts;
      const hasDependencies = definitions.some(({ after }) => after.length > 0);
      let lookup: LookupResult;
      let lastExpiry: unknown;
      let hasKeyChanged: () => boolean;
      do {
        // Retention may remove a dependency after it was looked up.
        lastExpiry = proposer.lastExpiry;
        hasKeyChanged = this.#deduplicator.watchKeys(definitions);
        lookup = await this.#deduplicator.lookUp(definitions, resend, matchingFinished);
        await previous;
      } while ((hasDependencies && lastExpiry !== proposer.lastExpiry) || hasKeyChanged());
      // Do not await between here and the proposal, so that no other submission can interleave.
      const accepted = this.#deduplicate(items, lookup, call);
      const newTasks = this.#proposeNew(accepted);
      markProposed();
      const commit = await newTasks.proposed;
      await this.#respondToAll(accepted, commit, call);
    } finally {
      markProposed();
      release?.();
    }
  }

  #defineAll({ request, results }: Call, { from, to }: Slice): Item[] {
    const items: Item[] = [];
    const nowMs = this.#parts.now();
    request.items.slice(from, to).forEach((submitted, index) => {
      const position = from + index;
      try {
        const definition = this.#define(submitted, nowMs);
        const guard = submitted.requiresParentAttempt
          ? attemptGuard(this.#parts, [submitted])
          : undefined;
        items.push({ position, definition, existing: undefined, guard });
      } catch (error) {
        results[position] = this.#parts.toRejection(error);
      }
    });
    return items;
  }

  async #respondToAll(items: readonly Item[], commit: CommitResult, call: Call): Promise<void> {
    const duplicateResponses: Promise<void>[] = [];
    const similarTasks =
      call.request.brief === true ? new SimilarTasks(call.request.withoutData) : undefined;
    for (const item of items) {
      const created =
        item.existing === undefined
          ? this.#responses.forCreated(item, commit, similarTasks)
          : undefined;
      if (created === undefined)
        duplicateResponses.push(this.#respondToDuplicate(item, commit, call));
      else call.results[item.position] = created;
    }
    if (duplicateResponses.length > 0) await Promise.all(duplicateResponses);
  }

  /** Rejects an expired request, because the state needed to deduplicate it may be gone. */
  #rejectExpired({ expiresAtMs }: SubmitTasksRequest): void {
    if (expiresAtMs !== undefined && expiresAtMs <= this.#parts.now()) {
      throw expiredError(expiresAtMs, this.#parts.now());
    }
  }

  /**
   * Validates a task and applies its defaults.
   * @throws QueueError "invalid_field", "unknown_type"
   */
  async define(submitted: SubmitTaskRequest): Promise<TaskDefinition> {
    await this.#parts.types.waitForWorkers([submitted]);
    const definition = this.#define(submitted, this.#parts.now());
    const error = this.limitUsers.errorOf(definition);
    if (error !== undefined) throw error;
    return definition;
  }

  /** Like `define`, for a type that is known. @throws QueueError "invalid_field" */
  applyDefaults(request: SubmitTaskRequest): TaskDefinition {
    const { defaults, declarations } = this.#parts;
    return defineTask(declarations.withDefaults(request), ulid(), 0, defaults);
  }

  /** The alert of a submission, if it has one. @throws QueueError "invalid_field", "forbidden" */
  alertOf(request: SubmitTaskRequest): TaskDefinition | undefined {
    const { onDead, queue } = this.#parts.declarations.withDefaults(request);
    return onDead && this.#defineAlert(this.#parts.declarations.routeAlert(onDead, queue));
  }

  #defineAlert(onDead: TypeDefaults): TaskDefinition {
    return defineAlert(onDead, (request) => this.applyDefaults(request));
  }

  staleFenceError(parent: string, fence: number): QueueError | undefined {
    return staleFenceError(this.#parts, parent, fence);
  }

  /** @throws QueueError "invalid_field" */
  defineEdit(request: EditTaskRequest): ReturnType<typeof defineEdit> {
    return defineEdit(request, this.#parts.now(), this.#parts.defaults.maxDataBytes);
  }

  #define(submitted: SubmitTaskRequest, nowMs: number): TaskDefinition {
    const { defaults, declarations, onAccepted, recoveredIndex = 0 } = this.#parts;
    const id = submitted.id === "" ? ulid(nowMs) : submitted.id;
    const request = declarations.withDefaults(submitted);
    const definition = defineTask(request, id, nowMs, defaults);
    // A child from before a recovery could depend on steps, or belong to a parent, that the recovery discarded.
    const { parentFence = Infinity } = submitted;
    if (parentFence <= recoveredIndex) throw attemptFinishedError(definition.parent, parentFence);
    this.#requireKnown(submitted, definition, "type");
    const onDead = request.onDead && declarations.routeAlert(request.onDead, definition.queue);
    if (onDead !== undefined) {
      const alertRequest = alertRequestOf(onDead);
      definition.alert = this.#defineAlert(onDead);
      this.#requireKnown(alertRequest, definition.alert, "onDead");
      onAccepted(alertRequest);
    }
    onAccepted(submitted);
    // A parent that is rolling back runs again immediately, but a child of its aborted attempt is still late.
    const parent = definition.parent === "" ? undefined : this.#parts.table.get(definition.parent);
    if (isRollback(parent) && parentFence < (parent?.fence ?? 0))
      definition.placement = { late: true, ordered: false, parentOrdered: false };
    if (definition.onParentFailure !== undefined) {
      const ancestors = [definition.parent, ...(parent?.assignment.boundTo?.ids ?? [])];
      definition.boundTo = { ids: [...new Set(ancestors)].slice(0, MAX_BOUND_ANCESTORS) };
    }
    return withFamilyRules(definition);
  }

  #requireKnown(request: SubmitTaskRequest, task: TaskDefinition, field: string): void {
    const { types } = this.#parts;
    if (request.acceptsUnknownType === true || types.accepts(task.type, task.queue, task.requires))
      return;
    throw new QueueError("unknown_type", types.rejectionMessage(task.type), { field });
  }

  /**
   * Marks duplicates, and rejects new items whose keys or dependencies cannot be verified.
   *
   * @returns the items that were not rejected
   */
  #deduplicate(items: readonly Item[], lookup: LookupResult, call: Call): Item[] {
    const deduplicator = this.#deduplicator;
    const { results, acceptedIds } = call;
    return items.filter((item) => {
      const { definition } = item;
      item.existing = deduplicator.find(definition, lookup);
      const rejection =
        item.existing === undefined
          ? (endedAttemptError(this.#parts, call.request.items[item.position]) ??
            this.limitUsers.errorOf(definition) ??
            this.#lookupRejectionOf(item, lookup, call) ??
            this.#memoryRejectionOf(item, call))
          : undefined;
      if (item.existing?.isKeyHolder === true && definition.idempotencyKey !== "") {
        item.definition = keyRecordOf(definition, item.existing.id);
        item.existing = undefined;
      }
      if (rejection === undefined) acceptedIds.add(definition.id);
      else results[item.position] = this.#parts.toRejection(rejection);
      return rejection === undefined;
    });
  }

  #lookupRejectionOf({ definition, position }: Item, lookup: LookupResult, call: Call): unknown {
    const { request, waitingKeys, acceptedIds } = call;
    const key = request.items[position]?.concurrencyKey ?? "";
    const rejection =
      waitingKeys?.get(key) ?? this.#deduplicator.rejectionOf(definition, lookup, acceptedIds);
    if (key !== "" && rejection?.code === "redis_unavailable") waitingKeys?.set(key, rejection);
    return rejection;
  }

  /** Only new tasks need memory, so a handler that runs again gets past the children that it already has. */
  #memoryRejectionOf({ position }: Item, call: Call): unknown {
    const { request, needsReserve, exhaustion } = call;
    if (needsReserve !== true || exhaustion !== undefined) return exhaustion;
    try {
      this.#parts.reserve?.admit(writeOf(request.items.slice(position, position + 1)));
      return undefined;
    } catch (error) {
      if (error instanceof QueueError && error.field === WRITER_FIELD) call.exhaustion = error;
      return error;
    }
  }

  /** Proposes the new items. An ID or key that repeats within a request counts once. */
  #proposeNew(
    items: readonly Omit<Item, "position">[],
    whole?: WholeSubmit,
  ): { readonly proposed: Promise<CommitResult> } {
    const newItems: Omit<Item, "position">[] = [];
    const { promise: committed, resolve: settle } = Promise.withResolvers<CommitResult>();
    // Avoid an unhandled rejection if no duplicate waits for this promise.
    committed.catch(() => undefined);
    for (const item of items) {
      const { definition } = item;
      item.existing ??= this.#deduplicator.findInFlight(definition);
      if (item.existing !== undefined) continue;
      newItems.push(item);
      this.#deduplicator.register(definition, committed);
    }
    const proposed = this.#propose(newItems, whole).finally(() => {
      for (const { definition } of newItems) this.#deduplicator.unregister(definition);
    });
    settle(proposed);
    return { proposed };
  }

  async #propose(
    items: readonly Omit<Item, "position">[],
    whole?: WholeSubmit,
  ): Promise<CommitResult> {
    const resolvedIds = new Map<string, string | QueueError>();
    if (items.length === 0) return { index: 0, resolvedIds };
    const { proposer, verdicts, reader } = this.#parts;
    const tasks = items.map(({ definition }) => definition);
    const committed = items.some(({ guard }) => guard !== undefined)
      ? this.#submitGuarded(items, resolvedIds)
      : proposer.submit(tasks, whole);
    this.limitUsers.track(tasks, committed);
    // Whether a submission with a unique or debounce key created a task is known only after Redis has applied it.
    const keyed = tasks.filter(mayMatchExisting);
    if (keyed.length === 0) return { index: await committed, resolvedIds };
    const { index, isApplied, outcomes } = await verdicts.of(committed);
    const existingIds = new Map(
      outcomes.flatMap(({ duplicates }) => duplicates.map((one) => [one.id, one.existingId])),
    );
    const unreported: TaskDefinition[] = [];
    for (const task of keyed.filter(({ id }) => !resolvedIds.has(id))) {
      const resolvedId = existingIds.get(task.id) ?? (isApplied ? undefined : outcomeUnknown());
      if (resolvedId === undefined) unreported.push(task);
      else resolvedIds.set(task.id, resolvedId === "" ? foreignKeyError(task) : resolvedId);
    }
    // A report of a duplicate can be lost, so its absence does not show that the task was created.
    for (const group of readGroups(unreported)) {
      const stored = reader.readAtIndex(index, () => reader.existing(group.map(({ id }) => id)));
      const reads = group.map(async (task) => {
        const resolvedId = stored.then((ids) =>
          ids.has(task.id) ? task.id : this.#readKeyOwner(task, index),
        );
        resolvedIds.set(task.id, await resolvedId.catch(asQueueError));
      });
      await Promise.all(reads);
    }
    return { index, resolvedIds };
  }

  /** Submits each task separately, so that a guard withdraws only its own. They still share entries. */
  async #submitGuarded(
    items: readonly Omit<Item, "position">[],
    resolvedIds: Map<string, string | QueueError>,
  ): Promise<number> {
    const indexes = items.map(({ definition, guard }) =>
      this.#parts.proposer.submit([definition], { guard }).catch((error: unknown) => {
        // "not_leader" would claim that none of the tasks was committed.
        if (!(error instanceof ChildWithdrawn)) throw leadershipLostError();
        resolvedIds.set(definition.id, error);
        return 0;
      }),
    );
    return Math.max(...(await Promise.all(indexes)));
  }

  /** Reads from Redis the ID of the task that a duplicate at `index` resolved to. Redis must have applied that entry. */
  async #readKeyOwner(task: TaskDefinition, index: number): Promise<string> {
    const { adoptsDuplicate, debounce } = task;
    const uniqueKey = uniqueKeyOf(task);
    const key = idempotencyKeyOf(task);
    const { reader, now } = this.#parts;
    const recorded = await reader.readAtIndex(index, () => reader.idempotent([key], now()));
    const recordedId = recorded.get(key);
    if (recordedId !== undefined) return recordedId;
    // The key's current owner may not be the task that was adopted or merged into. A resend reports the right
    // one.
    if (adoptsDuplicate === true || debounce !== undefined) throw outcomeUnknown();
    const owners = await reader.readAtIndex(index, () => reader.uniqueKeyOwners([uniqueKey]));
    const ownerId = owners.get(uniqueKey);
    if (ownerId === undefined) throw outcomeUnknown();
    return ownerId;
  }

  /** Responds to an item that resolved, or may have resolved, to another task. */
  async #respondToDuplicate(
    { position, definition, existing }: Item,
    commit: CommitResult,
    { request, results }: Call,
  ): Promise<void> {
    // A parent submits its children again in later attempts, and then needs their current state.
    const isResend = request.resend && definition.parent === "";
    const response =
      existing === undefined
        ? this.#responses.forKeyConflict(definition, commit)
        : this.#responses.forDuplicate(definition, existing, {
            isResend,
            isBrief: request.brief === true,
          });
    try {
      const result = await response;
      requireMatchable(definition, request.items[position], holderOf(result));
      results[position] = result;
    } catch (error) {
      results[position] = this.#parts.toRejection(error);
    }
  }
}

function slicesOf(items: readonly SubmitTaskRequest[], sliceBytes: number): Slice[] {
  const slices: Slice[] = [];
  let from = 0;
  let bytes = 0;
  items.forEach((item, index) => {
    bytes += ITEM_CREDIT_BYTES + approximateTaskBytes(item);
    if (bytes < sliceBytes && index < items.length - 1) return;
    slices.push({ from, to: index + 1, bytes });
    from = index + 1;
    bytes = 0;
  });
  return slices;
}

/** The error for a committed submission whose outcome cannot be read. */
function outcomeUnknown(): QueueError {
  const message = "could not check the key in Redis: submit the task again";
  return new QueueError("outcome_unknown", message, { retryAfterMs: 1_000 });
}

function leadershipLostError(): QueueError {
  return new QueueError("outcome_unknown", "leadership was lost during the call");
}

/** Whether the end of the term could have caused this result. */
function isInterrupted({ outcome }: SubmitTaskResult): boolean {
  return outcome?.$case === "refused" && INTERRUPTION_CODES.has(outcome.value.code);
}

function asQueueError(error: unknown): QueueError {
  if (isRedisFailure(error)) return outcomeUnknown();
  if (error instanceof QueueError) return error;
  throw error;
}

/** A submission is detached if its caller may not access the parent. */
function writerOf({
  writer,
  parent,
  parentFence,
  detached,
}: SubmitTaskRequest): Writer | undefined {
  if (writer !== undefined || parentFence === undefined || detached === true) return writer;
  return { taskId: parent, fence: parentFence };
}

function writeOf(items: readonly SubmitTaskRequest[]): Write {
  return {
    writer: items[0] && writerOf(items[0]),
    tasks: items.length,
    bytes: () =>
      items.reduce((sum, item) => sum + SubmitTaskRequest.encode(item).finish().length, 0),
  };
}
