// Identifies, submits and waits for the children of one run of a plain handler.
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import type { ChildOptions } from "../../../contract/task-types/index.js";
import {
  AttemptAborted,
  type ChildCounts,
  type ChildTask,
  type FinishedChildren,
  NonRetryableError,
} from "../handler.js";
import {
  type ChildRequest,
  type MeshRequests,
  shortDigest,
  type Sibling,
} from "../mesh-requests.js";
import { isStep, type RecordedCall, ReplayDivergedError } from "../replay/calls.js";
import { ChildMatching, type Placement, type Submission } from "../replay/child-matching.js";
import { never, type RunState } from "../replay/run-state.js";
import type { StepScope } from "./step-function.js";
import { childRequestOf, splitChildOptions } from "./step-arguments.js";
import {
  checkpointNameOf,
  type ChildrenWait,
  findCheckpoint,
  finishedChildren,
  type Positioned,
} from "./children-wait.js";
import type { Steps } from "./steps.js";

/** The number of children without a key, by type. */
type Positions = Record<string, number | undefined>;

type Digests = Record<string, string | undefined>;

interface Outcome extends ChildCounts {
  /** For descendants: the log index at which they were counted, and the number of direct children. */
  readonly tree?: { readonly index: number | undefined; readonly children: number };
  /** How many times the wait has finished again with different counts. */
  readonly revision?: number;
}

/** Stored when a wait finishes, so that its replay does not see the children submitted after it. */
interface Checkpoint extends Outcome {
  /** The children up to these positions exist, so a replay need not send them again. */
  readonly positions?: Positions | undefined;
  /** The calls of `ctx.submit` outside steps that the wait covered. Used if positions are not exact. */
  readonly calls?: Positions | undefined;
  /** By type, the joined digests of the data of the children without a key since the previous wait. */
  readonly data?: Digests | undefined;
  /** Digests of the keys since the previous wait. */
  readonly keys?: readonly string[] | undefined;
}

/** A call of `ctx.submit`. Its position is Infinity if it has a key. */
interface ChildCall extends Submission {
  readonly request: ChildRequest;
  readonly scope: StepScope | undefined;
  readonly mayBeDeduplicated: boolean;
}

/**
 * Maximum number of unfinished waits that get a marker, so that markers leave space for the task's other steps.
 */
const MAX_MARKED_WAITS = 100;
/** Maximum number of key digests in a checkpoint. More would not fit. */
const MAX_CHECKPOINT_KEYS = 50_000;
/**
 * Limits the data digests in a task's record. Beyond it, the children before a finished wait are matched by
 * position alone.
 */
const MAX_DIGESTS = 10_000;
const DIGEST_LENGTH = 4;
const OPERATOR_MARKER = new RegExp(`^${RESERVED_STEP_PREFIX}(unused|notice):`);
const COUNT_FIELDS = ["total", "completed", "dead", "cancelled"] as const;
const SHIFTED =
  "could skip a child or run it twice: this replay submits the children of that type with other data and at other " +
  "positions than an earlier run did. Give an added child a { key }, or let such tasks finish on the earlier code";
const RENAMED =
  "could run a child twice: an earlier run submitted the same data with another key, or inside or outside another " +
  "step. If it is a second child, submit it after the first. Otherwise, let such tasks finish on the earlier code";

export class Children {
  readonly #mesh: MeshRequests;
  readonly #steps: Steps;
  readonly #run: RunState;
  /** By step and type. */
  readonly #matchings = new Map<StepScope | undefined, Map<string, ChildMatching<ChildCall>>>();
  /** By name, the first call of each step that has submitted a child in this run. */
  readonly #firstScopes = new Map<string, StepScope>();
  #hasChildSinceWait = false;
  /** Each step counts separately, because a replay skips its submissions. */
  readonly #positions = new Map<StepScope | undefined, Positions>();
  readonly #submitting = new Set<Promise<unknown>>();
  /** The stored checkpoints that have been read, by the number of their wait. */
  readonly #checkpoints = new Map<
    number,
    (Positioned<Checkpoint> & { keys?: Set<string> }) | undefined
  >();
  #keys: string[] = [];
  readonly #digests = new Map<string, string>();
  #digestCount = 0;
  /** False once a position may have no task of its own. */
  #arePositionsExact = true;
  #waitCount = 0;
  /** The numbers of the finished waits before which this run has added a child. */
  readonly #reopenedWaits = new Set<number>();
  /** The searches for existing children that are in flight, and the IDs that calls have received. */
  readonly #lookups = new Set<Promise<unknown>>();
  readonly #claimedIds = new Set<string>();
  /** The recorded steps whose children this run has taken over, with their new names. */
  readonly #renamedSteps = new Map<RecordedCall, string | undefined>();
  /** The existing children, by type. */
  readonly #siblings = new Map<string, Promise<readonly Sibling[]>>();

  constructor(mesh: MeshRequests, steps: Steps) {
    this.#steps = steps;
    this.#run = steps.run;
    steps.run.checkChildren = (step) => {
      this.#checkMatches(step);
      if (step === undefined) this.#checkRenamedSteps();
    };
    this.#mesh = mesh;
  }

  /** Assigns the child's identity, and returns the function that submits it. See `HandlerContext.submit`. */
  prepare(type: string, data: unknown, options: ChildOptions = {}): () => Promise<ChildTask> {
    const { scope } = this.#run.functions;
    const { key, submitOptions } = splitChildOptions(type, options);
    const wereExact = this.#arePositionsExact;
    // Stays false if the arguments are invalid.
    this.#arePositionsExact = false;
    const position = key === undefined ? this.#nextPosition(scope, type) : Infinity;
    const child = key === undefined ? identityOf(scope, position) : `key ${key}`;
    const request = childRequestOf(type, child, data, submitOptions);
    this.#arePositionsExact =
      wereExact && submitOptions.uniqueKey === undefined && !("idempotencyKey" in submitOptions);
    const mayBeDeduplicated = submitOptions.uniqueKey !== undefined;
    const { dataJson } = request;
    const call: ChildCall = { request, scope, position, dataJson, mayBeDeduplicated };
    this.#hasChildSinceWait = true;
    const wait = this.#waitCount + 1;
    if (scope !== undefined) return () => this.#trackSubmission(this.#submit(call, wait));
    if (key === undefined) {
      if ((this.#digestCount += 1) > MAX_DIGESTS) this.#digests.clear();
      else this.#digests.set(type, (this.#digests.get(type) ?? "") + dataDigestOf(request));
    } else this.#keys.push(digestOf(request));
    return () => this.#trackSubmission(this.#send(call, wait));
  }

  /** Starts a wait for the children so far, or for them and all their descendants. */
  wait(descendants: boolean): ChildrenWait<FinishedChildren> {
    const number = (this.#waitCount += 1);
    const calls = { ...this.#positions.get(undefined) };
    const keys = this.#keys.length <= MAX_CHECKPOINT_KEYS ? this.#keys : undefined;
    this.#keys = [];
    const data = this.#digests.size === 0 ? undefined : Object.fromEntries(this.#digests);
    this.#digests.clear();
    let needsMarker = this.#hasChildSinceWait && number <= MAX_MARKED_WAITS;
    this.#hasChildSinceWait = false;
    let reopening: Promise<void> | undefined;
    return async (): Promise<Positioned<FinishedChildren> | undefined> => {
      await Promise.allSettled(this.#submitting);
      this.#checkMatches(undefined);
      if (this.#run.isInterrupted) return undefined;
      const stored = this.#checkpoint(number);
      const reopenedMarker = `reopened:${number}:${stored?.value.revision ?? 0}`;
      const isReopened =
        this.#reopenedWaits.has(number) || this.#run.log.findMarker(reopenedMarker) !== undefined;
      let outcome = await (stored === undefined || isReopened
        ? this.#count(descendants)
        : this.#replay(stored));
      if (stored !== undefined && isReopened) {
        const isSame = outcome.total === stored.value.total;
        if (!isSame) await (reopening ??= this.#tryAppendMarker(reopenedMarker));
        outcome = isSame
          ? await this.#replay(stored)
          : { ...outcome, revision: (stored.value.revision ?? 0) + 1 };
      }
      const { total, completed, dead, cancelled } = outcome;
      if (completed + dead + cancelled < total) {
        // The marker shows a replay which children came before this wait.
        if (stored === undefined && needsMarker) await this.#tryAppendMarker(`waiting:${number}`);
        needsMarker = false;
        return undefined;
      }
      if (stored !== undefined && outcome.revision === stored.value.revision)
        return { value: this.#toFinishedChildren(outcome), position: stored.position };
      const checkpoint: Checkpoint = {
        ...outcome,
        keys,
        data: this.#arePositionsExact ? data : undefined,
        [this.#arePositionsExact ? "positions" : "calls"]: calls,
      };
      const name = checkpointNameOf(number, outcome.revision);
      const position = await this.#run.log.appendMarker(name, JSON.stringify(checkpoint));
      return { value: this.#toFinishedChildren(outcome), position };
    };
  }

  /** Best effort. A missing marker only disables a check. */
  async #tryAppendMarker(name: string): Promise<void> {
    const { log } = this.#run;
    if (log.findMarker(name) !== undefined) return;
    await log.appendMarker(name).catch(() => undefined);
  }

  #toFinishedChildren(outcome: Outcome): FinishedChildren {
    const { total, tree } = outcome;
    return finishedChildren(outcome, () =>
      this.#mesh.related(tree === undefined ? "children" : "descendants", total, tree?.index),
    );
  }

  async #count(descendants: boolean): Promise<Outcome> {
    const [children, descendantCounts] = await Promise.all([
      this.#mesh.childCounts("children"),
      descendants ? this.#mesh.childCounts("descendants") : undefined,
    ]);
    const { counts, index, incomplete } = descendantCounts ?? children;
    if (incomplete !== undefined) throw new NonRetryableError(`ctx.waitForChildren: ${incomplete}`);
    return descendants ? { ...counts, tree: { index, children: children.counts.total } } : counts;
  }

  /** The outcome of a wait that finished in an earlier run. Failed tasks may have been retried since. */
  async #replay({ value: stored, position }: Positioned<Checkpoint>): Promise<Outcome> {
    if (stored.completed === stored.total) return stored;
    if (stored.tree === undefined) return this.#recountChildren(stored);
    // Different counts could lead to another branch, which is safe only if the handler has not acted on the
    // stored ones.
    const hasActed = this.#run.log.steps
      .slice(position + 1)
      .some(({ fence, name }) => fence !== 0 && !OPERATOR_MARKER.test(name));
    if (hasActed) return stored;
    const current = await this.#count(true);
    const isSame = COUNT_FIELDS.every((count) => current[count] === stored[count]);
    if (isSame || current.tree?.children !== stored.tree.children) return stored;
    return { ...current, revision: (stored.revision ?? 0) + 1 };
  }

  async #trackSubmission(submission: Promise<ChildTask>): Promise<ChildTask> {
    this.#submitting.add(submission);
    try {
      const child = await submission;
      if (this.#mesh.isResumed) this.#claimedIds.add(child.id);
      return child;
    } catch (error) {
      this.#arePositionsExact = false;
      throw error;
    } finally {
      this.#submitting.delete(submission);
    }
  }

  /** @param wait the number of the next wait */
  #send(call: ChildCall, wait: number): Promise<ChildTask> {
    const { request, position } = call;
    // Once children of this type are being matched, every call must be matched to its child.
    const isMatched = this.#matchings.get(undefined)?.has(request.type) === true;
    if (!isMatched && coversCall(this.#checkpoint(wait)?.value, call))
      return this.#submitAt(call, position, true);
    if (this.#isNewBefore(wait, request, position)) this.#reopenedWaits.add(wait);
    return this.#submit(call, wait);
  }

  async #submit(call: ChildCall, wait: number): Promise<ChildTask> {
    const lookup = this.#lookUp(call);
    this.#lookups.add(lookup);
    const found = await lookup.finally(() => this.#lookups.delete(lookup));
    if (typeof found !== "number") return found;
    const twin = this.#mayBeRenamed(call) ? await this.#claimTwin(call) : undefined;
    if (twin === "ambiguous") {
      this.#run.diverge(new ReplayDivergedError(`ctx.submit("${call.request.type}") ${RENAMED}`));
      return abandonedResult(call);
    }
    if (this.#run.isAbandoned) return abandonedResult(call);
    if (twin === undefined && call.scope !== undefined) this.#reopenedWaits.add(wait);
    return twin ?? this.#submitAt(call, found, false);
  }

  /** Returns the existing child, or the position for a new one. */
  async #lookUp(call: ChildCall): Promise<ChildTask | number> {
    const { type, child } = call.request;
    const matching = this.#matchingFor(call);
    const [existing] =
      matching === undefined && this.#mayBeRenamed(call)
        ? await this.#mesh.existing(type, [child])
        : [];
    const placement: Placement<ChildCall> = matching
      ? await matching.place(call)
      : { position: call.position, exists: Boolean(existing) };
    if (placement.position !== call.position) this.#arePositionsExact = false;
    if (!placement.exists) return placement.position;
    if (placement.isAssumed === true) this.#run.log.addNotice("child-changed", type);
    if (placement.displaced !== undefined) {
      await this.#submitAt(placement.displaced.call, placement.displaced.position, false);
      // The displaced call has received this child's ID. In the next run, it finds its own child.
      if (call.scope === undefined) this.#steps.snoozeFor(0);
      else this.#steps.snooze(0);
    }
    const task = await this.#submitAt(call, placement.position, true);
    this.#claimedIds.add(task.id);
    return task;
  }

  /** A step was not renamed if the handler still calls it, and may not be if it skips the next wait too. */
  #checkRenamedSteps(): void {
    const { calls, isInterrupted } = this.#run;
    for (const [old, name] of this.#renamedSteps) {
      const wait = calls.recorded.find(
        (one) => one.step.position > old.step.position && !isStep(one),
      );
      if (
        !calls.wasCalled(old.key) &&
        (isInterrupted || wait === undefined || calls.wasCalled(wait.key))
      )
        continue;
      this.#run.diverge(
        new NonRetryableError(
          `step "${name}" submitted the same type and data as step "${old.step.name}", and received that step's child. ` +
            `If it is that step's new name, retry the task. Otherwise give its child other data, and retry from "${name}"`,
        ),
      );
    }
  }

  #checkMatches(step: string | undefined): void {
    for (const [scope, byType] of this.#matchings) {
      if (scope?.name !== step) continue;
      const [type] = [...byType].find(([, matching]) => matching.isAmbiguous) ?? [];
      if (type !== undefined && !this.#run.isInterrupted)
        this.#run.diverge(new ReplayDivergedError(`ctx.submit("${type}") ${SHIFTED}`));
    }
  }

  /** A submission with a unique key may have resolved to another task, which no lookup by identity finds. */
  #mayBeRenamed({ mayBeDeduplicated }: ChildCall): boolean {
    return !mayBeDeduplicated && this.#run.calls.lastUnreached !== undefined;
  }

  /**
   * A deploy can change a child's identity through its key or its step. It then looks new, but has the type and data
   * of a child that no call has claimed. A renamed step takes over the children of its old name.
   */
  async #claimTwin({
    request,
    scope,
    position,
  }: ChildCall): Promise<ChildTask | "ambiguous" | undefined> {
    const { type, dataJson } = request;
    const { calls } = this.#run;
    const reading = this.#siblings.get(type) ?? this.#mesh.siblings(type);
    this.#siblings.set(type, reading);
    reading.catch(() => this.#siblings.delete(type));
    const [siblings] = await Promise.all([reading, Promise.allSettled(this.#lookups)]);
    const digest = shortDigest(dataJson);
    const twin = siblings.find((one) => one.digest === digest && !this.#claimedIds.has(one.id));
    const { lastUnreached, lastDelivered } = calls;
    if (twin === undefined || lastUnreached === undefined) return undefined;
    for (const old of scope === undefined || position === Infinity ? [] : calls.recorded) {
      if (!isStep(old) || calls.wasCalled(old.key) || old.atMs < twin.createdAtMs) continue;
      const child = identityOf(old.step, position);
      const { id } = await this.#mesh.submit({ ...request, child, exists: true });
      if (
        this.#claimedIds.has(id) ||
        !siblings.some((one) => one.id === id && one.digest === digest)
      )
        continue;
      this.#claimedIds.add(id);
      this.#renamedSteps.set(old, scope?.name);
      return { id };
    }
    // A call that follows a newer outcome than the whole record is new, and the twin belongs to another branch.
    const deliveredAtMs = lastDelivered && (lastDelivered.stored?.finishedAtMs ?? Infinity);
    return (deliveredAtMs ?? 0) > lastUnreached.atMs ? undefined : "ambiguous";
  }

  #submitAt({ request, scope }: ChildCall, position: number, exists: boolean): Promise<ChildTask> {
    const child = position === Infinity ? request.child : identityOf(scope, position);
    return this.#mesh.submit({ ...request, child, ...(exists && { dataJson: "", exists }) });
  }

  /** Undefined if the child has a key, or if nothing can have submitted it before. */
  #matchingFor({ request, scope, position }: ChildCall): ChildMatching<ChildCall> | undefined {
    if (position === Infinity) return undefined;
    if (scope !== undefined && !this.#firstScopes.has(scope.name))
      this.#firstScopes.set(scope.name, scope);
    const isRetry = scope !== undefined && this.#firstScopes.get(scope.name) !== scope;
    if (!this.#mesh.isResumed && !isRetry) return undefined;
    const { type } = request;
    const byType = this.#matchings.get(scope) ?? new Map<string, ChildMatching<ChildCall>>();
    const matching =
      byType.get(type) ??
      new ChildMatching<ChildCall>(type, position, (positions) =>
        this.#mesh.existing(
          type,
          positions.map((childPosition) => identityOf(scope, childPosition)),
        ),
      );
    this.#matchings.set(scope, byType.set(type, matching));
    return matching;
  }

  /** Whether the wait has finished without covering the child. */
  #isNewBefore(wait: number, request: ChildRequest, position: number): boolean {
    const checkpoint = this.#checkpoint(wait);
    if (checkpoint === undefined) return false;
    const { positions, calls = positions, keys } = checkpoint.value;
    if (position < Infinity) return calls !== undefined && position > (calls[request.type] ?? 0);
    return keys !== undefined && !(checkpoint.keys ??= new Set(keys)).has(digestOf(request));
  }

  #nextPosition(scope: StepScope | undefined, type: string): number {
    const positions = this.#positions.get(scope) ?? (Object.create(null) as Positions);
    this.#positions.set(scope, positions);
    return (positions[type] = (positions[type] ?? 0) + 1);
  }

  #checkpoint(wait: number): (Positioned<Checkpoint> & { keys?: Set<string> }) | undefined {
    if (!this.#checkpoints.has(wait)) {
      const { value, position = 0 } = findCheckpoint(this.#run.log, wait) ?? {};
      this.#checkpoints.set(
        wait,
        value === undefined ? undefined : { value: JSON.parse(value) as Checkpoint, position },
      );
    }
    return this.#checkpoints.get(wait);
  }

  async #recountChildren(stored: ChildCounts): Promise<ChildCounts> {
    const { counts: current } = await this.#mesh.childCounts("children");
    if (current.total === stored.total) return current;
    const counts = { total: 0, completed: 0, dead: 0, cancelled: 0 };
    for await (const { status } of this.#mesh.related("children", stored.total)) {
      if (status === "gone") return stored;
      counts.total += 1;
      if (status === "completed" || status === "dead" || status === "cancelled")
        counts[status] += 1;
    }
    return counts;
  }
}

/**
 * The result of a submission in an abandoned run. Such a run waits for the functions of its steps, so a call
 * inside a step must settle.
 */
function abandonedResult({ scope }: ChildCall): Promise<never> {
  return scope === undefined ? never() : Promise.reject(new AttemptAborted("superseded"));
}

function identityOf(scope: Pick<StepScope, "name"> | undefined, position: number): string {
  return scope === undefined ? `#${position}` : `step ${JSON.stringify(scope.name)} #${position}`;
}

/** Whether a finished wait covers a child at the call's position, with the same data if that is recorded. */
function coversCall(checkpoint: Checkpoint | undefined, { request, position }: ChildCall): boolean {
  const last = checkpoint?.positions?.[request.type] ?? 0;
  if (!(position <= last)) return false;
  const digests = checkpoint?.data?.[request.type] ?? "";
  const offset = digests.length - DIGEST_LENGTH * (last - position + 1);
  return offset < 0 || digests.startsWith(dataDigestOf(request), offset);
}

function dataDigestOf({ dataJson }: ChildRequest): string {
  return shortDigest(dataJson).slice(0, DIGEST_LENGTH);
}

function digestOf({ type, child }: ChildRequest): string {
  return shortDigest(`${type} ${child}`);
}
