// Identifies, submits and waits for the children of one run of a handler.
import type { ChildOptions } from "../../contract/task-types/index.js";
import { warnAboutJsonLoss } from "../../contract/task-types/warnings.js";
import { ChildEvidence, REJECTED_CHILD_MARKER } from "./child-evidence.js";
import { ChildMatching, type Submission } from "./child-matching.js";
import {
  AttemptAborted,
  type ChildCounts,
  type ChildTask,
  type FinishedChildren,
  NonRetryableError,
  type TaskResult,
} from "./handler.js";
import { type ChildRequest, type MeshRequests, shortDigest } from "./mesh-requests.js";
import { DEFAULT_MAX_RESULT_BYTES, jsonText } from "./outcome.js";
import { monotonicMs, startTimer } from "./real-time.js";
import { renamedChildMessage, RenamedChildren } from "./renamed-children.js";
import { maxWaitMs, ReplayDivergedError } from "./replay.js";
import { never, type RunState } from "./run-state.js";
import type { StepScope } from "./step-function.js";
import type { ChildrenWait, Positioned } from "./steps.js";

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
  /**
   * When the wait started, relative to the start of the handler. Set only if every earlier step had a stored
   * outcome.
   */
  readonly aloneAfterMs?: number | undefined;
}

/** A call of `ctx.submit`. Its position is Infinity if it has a key. */
interface ChildCall extends Submission {
  readonly request: ChildRequest;
  readonly scope: StepScope | undefined;
}

/** Marks that a deploy removed a child before a finished wait, so the checkpoints' positions are wrong. */
const REMOVED_CHILD_MARKER = "removed-child";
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
const COUNT_FIELDS = ["total", "completed", "dead", "cancelled"] as const;

export class Children {
  readonly #mesh: MeshRequests;
  readonly #run: RunState;
  readonly #renamedChildren: RenamedChildren;
  /** By step and type. */
  readonly #matchings = new Map<StepScope | undefined, Map<string, ChildMatching<ChildCall>>>();
  /** By name, the first call of each step that has submitted a child in this run. */
  readonly #firstScopes = new Map<string, StepScope>();
  #hasRejection = false;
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
  /** Holds the submissions of steps until the next wait starts. */
  #hold: { readonly released: Promise<void>; readonly release: () => void } | undefined;

  constructor(mesh: MeshRequests, run: RunState) {
    this.#run = run;
    this.#mesh = mesh;
    this.#renamedChildren = new RenamedChildren(mesh, run);
  }

  /** Assigns the child's identity, and returns the function that submits it. See `HandlerContext.submit`. */
  prepare(type: string, data: unknown, options: ChildOptions = {}): () => Promise<ChildTask> {
    const { scope } = this.#run.functions;
    // Null means omitted. It is dropped here because JSON also turns NaN and invalid dates into null.
    const definedOptions = Object.entries(options).filter(([, value]) => value !== null);
    const { key, ...submitOptions }: ChildOptions = Object.fromEntries(definedOptions);
    if (typeof type !== "string") throw new TypeError("type must be a string");
    if (key !== undefined && typeof key !== "string") throw new TypeError("key must be a string");
    const wereExact = this.#arePositionsExact;
    // Stays false if the arguments are invalid.
    this.#arePositionsExact = false;
    const position = key === undefined ? this.#nextPosition(scope, type) : Infinity;
    const request: ChildRequest = {
      kind: "submit",
      type,
      child: key === undefined ? identityOf(scope, position) : `key ${key}`,
      dataJson: jsonText("data", data, DEFAULT_MAX_RESULT_BYTES),
      optionsJson: jsonText("options", submitOptions, DEFAULT_MAX_RESULT_BYTES),
    };
    this.#arePositionsExact =
      wereExact && submitOptions.uniqueKey === undefined && !("idempotencyKey" in submitOptions);
    warnAboutJsonLoss(type, "data", data);
    const deliveriesBefore = this.#run.calls.deliveries;
    const mayBeDeduplicated = submitOptions.uniqueKey !== undefined;
    const { dataJson } = request;
    const call: ChildCall = {
      request,
      scope,
      position,
      deliveriesBefore,
      dataJson,
      mayBeDeduplicated,
    };
    this.#hasChildSinceWait = true;
    if (scope !== undefined) return () => this.#sendFromStep(call);
    if (key === undefined) {
      if ((this.#digestCount += 1) > MAX_DIGESTS) this.#digests.clear();
      else this.#digests.set(type, (this.#digests.get(type) ?? "") + dataDigestOf(request));
    } else this.#keys.push(digestOf(request));
    const wait = this.#waitCount + 1;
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
    this.#hold?.release();
    this.#hold = undefined;
    const isOnlyOpenCall = this.#run.calls.open.size === 0 && !this.#run.failures.hasUnstoredError;
    const afterMs = Math.round(monotonicMs() - this.#run.options.startedAtMs);
    let needsMarker = this.#hasChildSinceWait && number <= MAX_MARKED_WAITS;
    this.#hasChildSinceWait = false;
    const check = async (): Promise<Positioned<FinishedChildren> | undefined> => {
      await Promise.allSettled(this.#submitting);
      const stored = this.#checkpoint(number);
      if (stored === undefined && this.#run.isProbe) return undefined;
      if (stored !== undefined && this.#lacksChildren(stored.value, calls)) {
        await this.#run.log.appendMarker(REMOVED_CHILD_MARKER);
        this.#run.restart();
        return never();
      }
      const outcome = await (stored === undefined
        ? this.#count(descendants)
        : this.#replay(stored));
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
        aloneAfterMs: isOnlyOpenCall ? afterMs : undefined,
        [this.#arePositionsExact ? "positions" : "calls"]: calls,
      };
      const name = markerNameOf(number, outcome.revision);
      const position = await this.#run.log.appendMarker(name, JSON.stringify(checkpoint));
      return { value: this.#toFinishedChildren(outcome), position };
    };
    return { check, wasCompleted: () => this.#checkpoint(number) !== undefined };
  }

  /** Whether this run has taken the IDs of children from a checkpoint that covers more of them. */
  #lacksChildren({ positions = {} }: Checkpoint, calls: Positions): boolean {
    const { log, isProbe } = this.#run;
    if (isProbe || log.findMarker(REMOVED_CHILD_MARKER) !== undefined) return false;
    return Object.entries(calls).some(([type, count = 0]) => count < (positions[type] ?? 0));
  }

  /** Best effort. A missing marker only disables a check. */
  async #tryAppendMarker(name: string): Promise<void> {
    const { log, isProbe } = this.#run;
    if (isProbe || log.findMarker(name) !== undefined) return;
    await log.appendMarker(name).catch(() => undefined);
  }

  #toFinishedChildren({ total, completed, dead, cancelled, tree }: Outcome): FinishedChildren {
    const results = (): AsyncIterable<TaskResult> =>
      this.#mesh.related(tree === undefined ? "children" : "descendants", total, tree?.index);
    // Not enumerable, so that a handler can return the counts as JSON.
    return Object.defineProperty({ total, completed, dead, cancelled, results }, "results", {
      enumerable: false,
    });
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
    const hasActed = this.#run.log.steps.slice(position + 1).some(({ fence }) => fence !== 0);
    if (hasActed || this.#run.isProbe) return stored;
    const current = await this.#count(true);
    const isSame = COUNT_FIELDS.every((count) => current[count] === stored[count]);
    if (isSame || current.tree?.children !== stored.tree.children) return stored;
    return { ...current, revision: (stored.revision ?? 0) + 1 };
  }

  async #trackSubmission(submission: Promise<ChildTask>): Promise<ChildTask> {
    this.#submitting.add(submission);
    try {
      const child = await submission;
      this.#renamedChildren.claim(child.id);
      return child;
    } catch (error) {
      this.#arePositionsExact = false;
      if (!this.#hasRejection) void this.#tryAppendMarker(REJECTED_CHILD_MARKER);
      this.#hasRejection = true;
      throw error;
    } finally {
      this.#submitting.delete(submission);
    }
  }

  async #sendFromStep(call: ChildCall): Promise<ChildTask> {
    const hold = this.#holdUntilNextWait(call.request);
    // The submission is not tracked while it is held, because that would block an earlier wait.
    if (hold !== undefined) await hold;
    return this.#trackSubmission(this.#submit(call));
  }

  /**
   * Delays a step's submission until this run reaches the next wait, if an earlier run finished that wait
   * without the step. If the step belongs to a parallel branch, this run also reaches the wait without it.
   * Otherwise a deploy has added the step, and the wait would not cover its child.
   */
  #holdUntilNextWait(request: ChildRequest): Promise<void> | undefined {
    const run = this.#run;
    if (!run.isInStep) return undefined;
    if (this.#hold !== undefined) return this.#hold.released;
    const checkpoint = this.#checkpoint(this.#waitCount + 1);
    const afterMs = checkpoint?.value.aloneAfterMs;
    if (checkpoint === undefined || afterMs === undefined) return undefined;
    if (run.failures.isRetriedBefore(checkpoint.position)) return undefined;
    const { signal } = this.#mesh;
    let release = (): void => undefined;
    const released = new Promise<void>((resolve) => {
      const stopTimer = startTimer(maxWaitMs(afterMs), () => {
        if (!run.suspender.hasFinished) void this.#diverge(addedBeforeWaitMessage(request));
      });
      release = () => {
        stopTimer();
        signal.removeEventListener("abort", release);
        if (!run.isAbandoned) resolve();
      };
    });
    signal.addEventListener("abort", release);
    this.#hold = { released, release };
    return released;
  }

  /** @param wait the number of the next wait */
  async #send(call: ChildCall, wait: number): Promise<ChildTask> {
    const { request, position } = call;
    const { log, replay, isProbe } = this.#run;
    const isCovered = coversCall(this.#checkpoint(wait)?.value, call);
    // Once children of this type are being matched, every call must be matched to its child.
    const isMatched =
      this.#matchings.get(undefined)?.has(request.type) === true ||
      log.findMarker(REMOVED_CHILD_MARKER) !== undefined;
    if (isProbe || (isCovered && !isMatched)) return this.#submitAt(call, position, true);
    // With I/O in a parallel branch, the child may have come after the start of the wait.
    const isParallel = replay.wasOpen({ key: `${wait} waitForChildren` });
    if (!isParallel && this.#isNewBefore(wait, request, position))
      return this.#diverge(addedBeforeWaitMessage(request));
    return this.#submit(call);
  }

  async #submit(call: ChildCall): Promise<ChildTask> {
    const matching = this.#matchingFor(call);
    if (matching === undefined) return this.#submitUnmatched(call);
    const placement = await matching.place(call);
    if (placement === undefined || this.#run.isAbandoned) return abandonedResult(call);
    const { position, exists, displaced } = placement;
    if (position !== call.position) this.#arePositionsExact = false;
    if (displaced !== undefined) await this.#submitAt(displaced.call, displaced.position, false);
    return exists ? this.#submitAt(call, position, true) : this.#submitNew(call, position);
  }

  async #submitUnmatched(call: ChildCall): Promise<ChildTask> {
    const { request, position } = call;
    if (!this.#mayBeRenamed(call)) return this.#mesh.submit(request);
    const [child] = await this.#mesh.existing(request.type, [request.child]);
    return child ? this.#submitAt(call, position, true) : this.#submitNew(call, position);
  }

  async #submitNew(call: ChildCall, position: number): Promise<ChildTask> {
    if (!this.#mayBeRenamed(call) || !(await this.#renamedChildren.hasDuplicate(call.request)))
      return this.#submitAt(call, position, false);
    void this.#diverge(renamedChildMessage(call.request));
    return abandonedResult(call);
  }

  /** A submission with a unique key may have resolved to another task, which no lookup by identity finds. */
  #mayBeRenamed(call: ChildCall): boolean {
    return !call.mayBeDeduplicated && this.#renamedChildren.isBehindRecord;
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
    if (!this.#mesh.isResumed && !isRetry && this.#run.options.plan === undefined) return undefined;
    const { type } = request;
    const byType = this.#matchings.get(scope) ?? new Map<string, ChildMatching<ChildCall>>();
    const matching =
      byType.get(type) ??
      new ChildMatching<ChildCall>(
        type,
        position,
        (positions) =>
          this.#mesh.existing(
            type,
            positions.map((childPosition) => identityOf(scope, childPosition)),
          ),
        new ChildEvidence(this.#run, type, scope?.name),
      );
    this.#matchings.set(scope, byType.set(type, matching));
    return matching;
  }

  #diverge(message: string): Promise<never> {
    this.#run.diverge(new ReplayDivergedError(message));
    return never();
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
      const { log } = this.#run;
      let revision = 0;
      while (log.findMarker(markerNameOf(wait, revision + 1)) !== undefined) revision += 1;
      const { value, position = 0 } = log.findMarker(markerNameOf(wait, revision)) ?? {};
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

function identityOf(scope: StepScope | undefined, position: number): string {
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

function markerNameOf(wait: number, revision = 0): string {
  return revision === 0 ? `children:${wait}` : `children:${wait}:${revision}`;
}

function digestOf({ type, child }: ChildRequest): string {
  return shortDigest(`${type} ${child}`);
}

function addedBeforeWaitMessage({ type }: ChildRequest): string {
  return (
    `ctx.submit("${type}") adds a child before a waitForChildren that this task has already passed. ` +
    "Move the call after that wait, restore a wait that the deploy removed, or let such tasks finish on the earlier code"
  );
}
