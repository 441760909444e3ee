// Handles submissions. It rejects invalid ones, detects duplicates and responds once the rest are durable on a
// majority.
import { notUpgraded, TASK_CONTROL_SINCE } from "../../contract/input/mesh-versions.js";
import { ulid } from "ulid";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type {
  EditTaskRequest,
  SubmitTaskRequest,
  SubmitTaskResult,
  SubmitTasksRequest,
} from "../../gen/mesh/v1/task_service.js";
import { attemptEnded, expired, QueueError } from "../../contract/errors.js";
import { bulkBytes, ITEM_CREDIT_BYTES } from "../../contract/input/request-limits.js";
import { isUnserved } from "../redis/errors.js";
import { asSpoken, mayMatchExisting, uniqueKeyOf } from "../state/definition-rules.js";
import { SPOKEN_VERSION } from "../state/mesh-version.js";
import {
  defineEdit,
  defineTask,
  type SubmissionDefaults,
} from "../../contract/input/define-task.js";
import type { Admission } from "./admission.js";
import type { EntryProposer } from "./entry-proposer.js";
import { type Intake, type Release } from "./intake.js";
import {
  type Known,
  KnownTasks,
  type KnownTasksParts,
  type LookedUp,
  type Proposed,
} from "./known-tasks.js";
import type { KnownTypes } from "./known-types.js";
import {
  LikeTasks,
  SubmissionResponses,
  type SubmissionResponsesParts,
} from "./submission-responses.js";
import { undecided, type UniqueDecisions } from "./unique-decisions.js";

export interface SubmissionParts extends KnownTasksParts, SubmissionResponsesParts {
  readonly reader: KnownTasksParts["reader"];
  readonly admission: Pick<Admission, "admitSubmission">;
  readonly intake: Pick<Intake, "enqueue" | "sliceBytes">;
  readonly proposer: Pick<EntryProposer, "submit" | "isClosed" | "lastExpiry" | "lastIndex">;
  readonly decisions: UniqueDecisions;
  readonly defaults: SubmissionDefaults;
  readonly types: Pick<KnownTypes, "settled" | "takes" | "whyNot">;
  /** The active mesh version. Default: the latest. */
  readonly version?: () => number;
  /** Fences up to this index are from before a recovery. Default: there was none. */
  readonly recoveredIndex?: number | undefined;
  /** Converts an error into the result that the client receives. */
  readonly refusal: (error: unknown) => SubmitTaskResult;
}

interface Item {
  readonly position: number;
  readonly definition: TaskDefinition;
  known: Known | undefined;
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
  /** Resolves once the slices so far have been proposed. */
  proposed: Promise<void> | undefined;
}

/** A placeholder until the item has a result. */
const NO_RESULT: SubmitTaskResult = { outcome: undefined };

const INTERRUPTIONS: ReadonlySet<string> = new Set([
  "outcome_unknown",
  "not_leader",
  "no_leader",
  "redis_unavailable",
]);

export class Submissions {
  readonly #parts: SubmissionParts;
  readonly #knownTasks: KnownTasks;
  readonly #answers: SubmissionResponses;

  constructor(parts: SubmissionParts) {
    this.#parts = parts;
    this.#knownTasks = new KnownTasks(parts);
    this.#answers = new SubmissionResponses(parts);
  }

  /**
   * Returns a result for each item, in order. Items are accepted or rejected independently.
   * @param timeoutMs how long the call may wait before it starts
   * @throws QueueError "overloaded", "not_leader", "outcome_unknown"
   */
  async submit(request: SubmitTasksRequest, timeoutMs?: number): Promise<SubmitTaskResult[]> {
    const { admission, intake, types, proposer } = this.#parts;
    admission.admitSubmission();
    this.#rejectExpired(request);
    await types.settled(request.items);
    const results: SubmitTaskResult[] = request.items.map(() => NO_RESULT);
    const call: Call = { request, results, acceptedIds: new Set(), proposed: undefined };
    const slices = slicesOf(request.items, intake.sliceBytes);
    const sizes = slices.map(({ bytes }) => bytes);
    const starts = intake.enqueue({ sender: request.sender, timeoutMs }, sizes);
    try {
      await Promise.all(slices.map((slice, at) => this.#submitSlice(call, slice, starts[at])));
    } catch (error) {
      // "not_leader" would claim that no slice was committed.
      const isPartial = slices.length > 1 && call.acceptedIds.size > 0 && proposer.isClosed;
      throw isPartial ? leadershipLost() : error;
    }
    // Every client resends a failed call, whole and in order. None resends a rejected item.
    if (proposer.isClosed && results.some(isInterrupted)) throw leadershipLost();
    return results;
  }

  /** Submits a task that the leader has defined itself, from a schedule's template. */
  async submitDefined(definition: TaskDefinition): Promise<SubmitTaskResult> {
    this.#parts.admission.admitSubmission();
    const request = { items: [], resend: false };
    const call: Call = { request, results: [], acceptedIds: new Set(), proposed: undefined };
    await this.#knownTasks.ready([definition], false);
    const found = await this.#knownTasks.lookUp([definition], false);
    const taken = this.#rejectUnseen([{ position: 0, definition, known: undefined }], found, call);
    await this.#respondToAll(taken, await this.#reserveFresh(taken).proposed, call);
    return call.results[0] ?? NO_RESULT;
  }

  async #submitSlice(call: Call, slice: Slice, start: Promise<Release> | undefined): Promise<void> {
    const { resend } = call.request;
    const previous = call.proposed;
    let markProposed = (): void => undefined;
    call.proposed = new Promise((resolve) => (markProposed = resolve));
    const release = await start;
    try {
      const items = this.#defineAll(call, slice);
      const definitions = items.map(({ definition }) => definition);
      await this.#knownTasks.ready(definitions, resend);
      const matchingFinished = items
        .filter(({ position }) => call.request.items[position]?.matchesFinished === true)
        .map(({ definition }) => definition);
      const { proposer } = this.#parts;
      const hasDependencies = definitions.some(({ after }) => after.length > 0);
      let found: LookedUp;
      let expiry: unknown;
      do {
        // Retention may remove a dependency after it was looked up.
        expiry = proposer.lastExpiry;
        found = await this.#knownTasks.lookUp(definitions, resend, matchingFinished);
        await previous;
      } while (hasDependencies && expiry !== proposer.lastExpiry);
      // Do not await between here and the proposal, so that no other submission can interleave.
      const taken = this.#rejectUnseen(items, found, call);
      const fresh = this.#reserveFresh(taken);
      markProposed();
      const proposed = await fresh.proposed;
      await this.#respondToAll(taken, proposed, call);
    } finally {
      markProposed();
      release?.();
    }
  }

  #defineAll({ request, results }: Call, { from, to }: Slice): Item[] {
    const items: Item[] = [];
    const nowMs = this.#parts.now();
    request.items.slice(from, to).forEach((asked, at) => {
      const position = from + at;
      try {
        items.push({ position, definition: this.#define(asked, nowMs), known: undefined });
      } catch (error) {
        results[position] = this.#parts.refusal(error);
      }
    });
    return items;
  }

  async #respondToAll(items: readonly Item[], proposed: Proposed, call: Call): Promise<void> {
    const others: Promise<void>[] = [];
    const brief = call.request.brief === true ? new LikeTasks(call.request.withoutData) : undefined;
    for (const item of items) {
      const own = item.known === undefined ? this.#answers.ofOwn(item, proposed, brief) : undefined;
      if (own === undefined) others.push(this.#respondToOther(item, proposed, call));
      else call.results[item.position] = own;
    }
    if (others.length > 0) await Promise.all(others);
  }

  /** Rejects an expired request, because the state needed to deduplicate it may be gone. */
  #rejectExpired({ expiresAtMs }: SubmitTasksRequest): void {
    if (expiresAtMs !== undefined && expiresAtMs <= this.#parts.now()) {
      throw expired(expiresAtMs, this.#parts.now());
    }
  }

  /**
   * Validates a task and applies its defaults.
   * @throws QueueError "invalid_field", "unknown_type"
   */
  async define(asked: SubmitTaskRequest): Promise<TaskDefinition> {
    await this.#parts.types.settled([asked]);
    return this.#define(asked, this.#parts.now());
  }

  /** @throws QueueError "invalid_field" */
  defineEdit(request: EditTaskRequest): ReturnType<typeof defineEdit> {
    return defineEdit(request, this.#parts.now(), this.#parts.defaults.maxDataBytes);
  }

  #define(asked: SubmitTaskRequest, nowMs: number): TaskDefinition {
    const { defaults, types, recoveredIndex = 0 } = this.#parts;
    const id = asked.id === "" ? ulid(nowMs) : asked.id;
    const definition = defineTask(asked, id, nowMs, defaults);
    // Such a child could be based on steps, or belong to a parent, that the recovery has discarded.
    const { parentFence = Infinity } = asked;
    if (parentFence <= recoveredIndex) throw attemptEnded(definition.parent, parentFence);
    if (asked.acceptsUnknownType !== true && !types.takes(definition.type, definition.queue)) {
      throw new QueueError("unknown_type", types.whyNot(definition.type), { field: "type" });
    }
    const version = this.#parts.version?.() ?? SPOKEN_VERSION;
    // An older leader does not index finished tasks by key.
    if (asked.matchesFinished === true && version < TASK_CONTROL_SINCE) {
      throw notUpgraded("matchesFinished", TASK_CONTROL_SINCE);
    }
    return asSpoken(definition, version);
  }

  /**
   * Marks duplicates, and rejects new items whose keys or dependencies cannot be verified.
   *
   * @returns the items that were not rejected
   */
  #rejectUnseen(items: readonly Item[], found: LookedUp, call: Call): Item[] {
    const known = this.#knownTasks;
    const { results, acceptedIds: before } = call;
    return items.filter((item) => {
      const { definition } = item;
      item.known = known.known(definition, found);
      const refusal =
        item.known === undefined ? known.rejectionOf(definition, found, before) : undefined;
      if (refusal === undefined) before.add(definition.id);
      else results[item.position] = this.#parts.refusal(refusal);
      return refusal === undefined;
    });
  }

  /** Proposes the new items. An ID or key that repeats within a request counts once. */
  #reserveFresh(items: readonly Item[]): { readonly proposed: Promise<Proposed> } {
    const fresh: TaskDefinition[] = [];
    let settle: (outcome: Promise<Proposed>) => void = () => undefined;
    const committed = new Promise<Proposed>((resolve) => (settle = resolve));
    // Avoid an unhandled rejection if no duplicate waits for this promise.
    committed.catch(() => undefined);
    for (const item of items) {
      const { definition } = item;
      item.known ??= this.#knownTasks.underWay(definition);
      if (item.known !== undefined) continue;
      fresh.push(definition);
      this.#knownTasks.begin(definition, committed);
    }
    const proposed = this.#propose(fresh).finally(() => {
      for (const definition of fresh) this.#knownTasks.end(definition);
    });
    settle(proposed);
    return { proposed };
  }

  async #propose(tasks: readonly TaskDefinition[]): Promise<Proposed> {
    const decisions = tasks
      .filter(mayMatchExisting)
      .map((task) => ({ task, decision: this.#parts.decisions.expect(task.id) }));
    try {
      const index = tasks.length === 0 ? 0 : await this.#parts.proposer.submit(tasks);
      const decided = decisions.map(async ({ task, decision }) => {
        const known = decision.at(index).then((told) => told ?? this.#standsFor(task, index));
        return [task.id, await known.catch(asQueueError)] as const;
      });
      return { index, decided: new Map(await Promise.all(decided)) };
    } finally {
      for (const { decision } of decisions) decision.drop();
    }
  }

  /** The task that the submission at `index` has become, read in Redis after it was applied. */
  async #standsFor(task: TaskDefinition, index: number): Promise<string> {
    const { id, adoptsDuplicate, debounce } = task;
    const uniqueKey = uniqueKeyOf(task);
    const { reader } = this.#parts;
    const existing = await reader.reflecting(index, () => reader.existing([id]));
    if (existing.has(id)) return id;
    // The current holder may not be the task that was adopted or merged into. A resend reports the right one.
    if (adoptsDuplicate === true || debounce !== undefined) throw undecided();
    const holders = await reader.reflecting(index, () => reader.holders([uniqueKey]));
    const holder = holders.get(uniqueKey);
    if (holder === undefined) throw undecided();
    return holder;
  }

  /** Responds to an item that resolved, or may have resolved, to another task. */
  async #respondToOther(
    { position, definition, known }: Item,
    proposed: Proposed,
    { request, results }: Call,
  ): Promise<void> {
    // A parent submits its children again in later attempts, and then needs their current state.
    const isResend = request.resend && request.brief === true && definition.parent === "";
    const answer =
      known === undefined
        ? this.#answers.ofDecided(definition, proposed)
        : this.#answers.ofKnown(definition, known, isResend);
    results[position] = await answer.catch(this.#parts.refusal);
  }
}

function slicesOf(items: readonly SubmitTaskRequest[], sliceBytes: number): Slice[] {
  const slices: Slice[] = [];
  let from = 0;
  let bytes = 0;
  items.forEach((item, at) => {
    bytes += ITEM_CREDIT_BYTES + bulkBytes(item);
    if (bytes < sliceBytes && at < items.length - 1) return;
    slices.push({ from, to: at + 1, bytes });
    from = at + 1;
    bytes = 0;
  });
  return slices;
}

function leadershipLost(): QueueError {
  return new QueueError("outcome_unknown", "leadership was lost during the call");
}

/** Whether the end of the term can have caused this result. */
function isInterrupted({ outcome }: SubmitTaskResult): boolean {
  return outcome?.$case === "refused" && INTERRUPTIONS.has(outcome.value.code);
}

function asQueueError(error: unknown): QueueError {
  if (isUnserved(error)) return undecided();
  if (error instanceof QueueError) return error;
  throw error;
}
