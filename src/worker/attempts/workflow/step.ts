// Calls the function of a step until its outcome is final.
import { STEP_LIMITS } from "../../../contract/input/request-limits.js";
import { CallKind, CallStatus, FactType, Reversal } from "../../../gen/mesh/v1/workflow.js";
import { AttemptAborted, NonRetryableError, StepTimeoutError } from "../handler.js";
import { failureOf } from "../outcome.js";
import { monotonicMs } from "../real-time.js";
import { serializeResult, type StepPolicy } from "./arguments.js";
import { recordSeen } from "./effect-checks.js";
import { idempotencyKeyOf, shorten } from "./names.js";
import { Effect, type Outcome } from "./operation.js";
import type { TryEnding } from "./running-tries.js";
import type { Scope } from "./scope.js";
import { type StepFunction, StepTry } from "./step-try.js";
import { serializeError, sourcesOf } from "./stored-errors.js";

/** A longer backoff is a wait, which frees the task's slot. */
const MAX_PAUSE_MS = 1_000;

abstract class Retried extends Effect {
  readonly #fn: StepFunction;
  #failedTries: number | undefined;
  /** Until the next try. */
  #delayMs = 0;
  #try: StepTry | undefined;
  #key: string | undefined;

  constructor(scope: Scope, kind: CallKind, fn: StepFunction, policy: StepPolicy) {
    super(scope, kind, policy);
    this.#fn = fn;
  }

  /** A rollback must know of a try that may have taken effect. */
  protected get isAnnounced(): boolean {
    return false;
  }

  override abort(reason: unknown): void {
    this.#try?.abort(reason);
  }

  override abandon(): void {
    if (!this.isAnnounced) this.#try?.abandon();
  }

  /** Returns once it has finished, has begun a long backoff, or may not continue. */
  protected async retry(): Promise<void> {
    const { run, recorded, scope } = this;
    if (this.#failedTries === undefined) {
      this.#failedTries = recorded?.failedTries ?? 0;
      if (recorded?.wakeAtMs !== undefined) this.#delayMs = recorded.wakeAtMs - run.ledger.nowMs;
    }
    for (let isFirst = true; ; isFirst = false) {
      if (this.#delayMs > MAX_PAUSE_MS && scope.step === undefined) break;
      if (this.#delayMs > 0 && this.mayRetry)
        await run.host.pause(this.#delayMs, (scope.step ?? run.host.store).signal);
      if (run.host.keepsSlot && run.stragglers.size > 0) await run.stragglers.wait([this.id]);
      if (!isFirst && scope.step === undefined && run.host.shouldYield()) run.snooze(0);
      if ((!isFirst || this.#delayMs > 0) && !this.mayRetry) return;
      const trying = this.#tryOnce();
      if (!(await (scope.step?.include(trying) ?? trying))) return;
    }
    if (this.mayRetry) this.#park();
  }

  protected get mayRetry(): boolean {
    return this.run.isActive && !this.isDropped;
  }

  get #keyName(): string {
    return shorten(this.recorded?.keyName || this.name);
  }

  #keyOf(): string {
    const { recorded, run } = this;
    const salt = (recorded ?? run.ledger.response)?.keySalt ?? "";
    return (this.#key ??= recorded?.key || idempotencyKeyOf(run.host.taskId, this.#keyName, salt));
  }

  #park(): void {
    const { run } = this;
    const atMs = monotonicMs() + this.#delayMs;
    const retry = deferred(() => this.retry());
    this.#delayMs = 0;
    run.waits.add(this, {
      wakeAtMs: () => this.#retryAtMs(run.ledger.timeOf(atMs)),
      onWake: () => run.track(retry()),
      describe: ({ retries }) => retries.push(this.displayName),
    });
  }

  /** The mesh's own figure, once a refresh has listed the latest failed try. */
  #retryAtMs(estimateMs: number): number {
    const listed = this.run.ledger.find(this.kind, this.name);
    return (listed?.failedTries === this.#failedTries ? listed?.wakeAtMs : undefined) ?? estimateMs;
  }

  /** Returns whether another try is due. */
  async #tryOnce(): Promise<boolean> {
    const { run, policy, isAnnounced } = this;
    if (isAnnounced) this.record(FactType.STARTED, { key: this.#keyOf() });
    if (!run.ledger.isDurable) await run.ledger.durable;
    if (run.ledger.isBroken || run.host.store.signal.aborted) return false;
    const { signal } = run.host.store;
    const isLast = (this.#failedTries ?? 0) + 1 >= policy.maxAttempts;
    const stepTry = new StepTry(
      this,
      `${this.#keyName}/`,
      policy.timeoutMs,
      () => this.#keyOf(),
      isLast,
    );
    const startedAtMs = monotonicMs();
    const durationMs = (): number => Math.round(monotonicMs() - startedAtMs);
    this.#try = stepTry;
    run.tries.add(stepTry);
    let ending: TryEnding = "failed";
    try {
      const running = run.host.aroundStep(this.displayName, () => stepTry.call(this.#fn));
      if (this.wasAbandoned) this.abandon();
      const value = await running;
      ending = "completed";
      if (!stepTry.isDiscarded) this.#succeed(value, durationMs());
      return false;
    } catch (error) {
      const wasAborted = signal.aborted || (this.wasAbandoned && !isAnnounced);
      const isDue = !stepTry.isDiscarded && !wasAborted && this.#fail(stepTry, error, durationMs());
      ending = isDue ? "retried" : "failed";
      return isDue;
    } finally {
      run.tries.remove(stepTry, ending);
      this.#try = undefined;
    }
  }

  #succeed(value: unknown, durationMs: number): void {
    const json = serializeResult(value);
    // The handler must not get an error, because a fallback would add a second effect.
    if (typeof json === "string") this.finish(FactType.COMPLETED, json, { durationMs });
    else this.stopUnstored(json.problem);
  }

  /** Returns whether another try is due. */
  #fail(stepTry: StepTry, error: unknown, durationMs: number): boolean {
    // The enclosing step has timed out, and its next try may be running this step already.
    if (this.scope.step?.signal.aborted === true) return false;
    const { retryable, retryAfterMs } = failureOf(error);
    const nested = this.run.failuresIn(error, stepTry);
    const isUncertain =
      nested.some((one) => one.isUncertain) ||
      [...sourcesOf(error)].some((one) => one instanceof StepTimeoutError);
    const isFinal = !retryable || error instanceof NonRetryableError;
    const isDefinite = isFinal && !isUncertain;
    this.isUncertain = !isDefinite && (this.isUncertain || isUncertain);
    const fields = { durationMs, isDefinite, isUncertain, key: this.#keyOf() };
    const failedTries = (this.#failedTries = (this.#failedTries ?? 0) + 1);
    // Retrying after the final error of a nested step would multiply its attempts.
    if (isFinal || nested.length > 0 || stepTry.isLast) {
      this.finish(FactType.FAILED, serializeError(error), fields, { error });
      return false;
    }
    const delayMs = (this.#delayMs = retryAfterMs ?? this.policy.backoffMs(failedTries));
    this.record(FactType.TRY_FAILED, { ...fields, delayMs }, serializeError(error));
    return true;
  }
}

export class Step extends Retried {
  readonly #retry = deferred(() => this.retry());

  constructor(scope: Scope, name: string, fn: StepFunction, policy: StepPolicy) {
    super(scope, CallKind.STEP, fn, policy);
    this.takeGivenName(name);
  }

  protected override get isAnnounced(): boolean {
    if (this.reversal === Reversal.UNSPECIFIED) return this.run.hasUndos;
    return this.reversal !== Reversal.NONE;
  }

  override admit(): void {
    super.admit();
    const { run, recorded, scope } = this;
    if (run.nestedOutcomes.has(this.id) || (recorded?.scope && recorded.scope !== scope.prefix))
      this.stop(nameClash(this));
    // The mesh would reject them too, but only after all of them have run.
    if (run.effects.size > STEP_LIMITS.steps && recorded === undefined)
      this.stop(
        `a task is limited to ${STEP_LIMITS.steps} steps: move work into child tasks. Then deploy and retry the task`,
      );
  }

  override start(): void {
    this.run.track(this.#retry());
  }
}

/** A replay skips it along with the step that encloses it, so it needs no turn of the run. */
export class NestedStep extends Retried {
  #outcome: Outcome | undefined;

  constructor(scope: Scope, name: string, fn: StepFunction, policy: StepPolicy) {
    super(scope, CallKind.STEP, fn, policy);
    this.takeGivenName(name);
  }

  protected override get mayRetry(): boolean {
    const { step } = this.scope;
    return step?.isLive === true && !step.signal.aborted;
  }

  override start(): void {
    const { run, scope } = this;
    const recorded = (this.recorded = run.ledger.find(this.kind, this.name));
    this.isUncertain = recorded?.isUncertain === true;
    scope.add(this);
    scope.checkRepeat(this);
    if (run.reached.has(this.id)) this.stop(nameClash(this));
    recordSeen(scope);
    this.#outcome = run.nestedOutcomes.get(this.id);
    if (recorded !== undefined && this.isReplayable(recorded)) this.#outcome ??= recorded;
    void this.#execute();
  }

  protected override onFinished(outcome: Outcome): void {
    this.#outcome = outcome;
    if (outcome.status === CallStatus.COMPLETED || this.mayRetry)
      this.run.nestedOutcomes.set(this.id, outcome);
  }

  async #execute(): Promise<void> {
    const { run, scope } = this;
    if (this.#outcome === undefined && scope.step?.isLive === true) await this.retry();
    await run.ledger.durable;
    scope.receive(this, false);
    if (this.#outcome !== undefined && !run.ledger.isBroken) this.deliver(this.#outcome);
    else {
      if (run.ledger.isBroken) scope.step?.discard();
      this.promise.rejectQuietly(scope.step?.signal.reason ?? new AttemptAborted("superseded"));
    }
  }
}

export class Undo extends Retried {
  readonly #onFailed: () => void;

  constructor(effect: Effect, fn: StepFunction, onFailed: () => void) {
    super(effect.scope, CallKind.UNDO, fn, { ...effect.policy, reversal: Reversal.UNSPECIFIED });
    this.name = effect.name;
    this.recorded = this.run.ledger.find(this.kind, this.name);
    this.#onFailed = onFailed;
  }

  override start(): void {
    this.run.open.add(this);
    this.run.track(this.retry());
  }

  protected override onFinished({ status }: Outcome): void {
    this.run.open.delete(this);
    if (status === CallStatus.FAILED) this.#onFailed();
  }
}

function nameClash({ label }: Effect): string {
  return `${label} has the full name of a step in another scope: rename one of them. Then deploy and retry the task`;
}

/** The returned function runs `code` in the asynchronous context of this call, which holds the caller's span. */
function deferred(code: () => Promise<void>): () => Promise<void> {
  const { promise: begun, resolve: begin } = Promise.withResolvers<void>();
  const done = begun.then(code);
  return () => (begin(), done);
}
