// The state of one handler run. Every call that the handler makes is counted and checked against the record,
// and its outcome is delivered in order. See docs/internals/decisions/0030-invisible-suspension.md.
import { RESERVED_STEP_PREFIX } from "../../contract/input/request-limits.js";
import { StepKind, type Suspension } from "../../gen/mesh/v1/steps.js";
import { type Call, CallRecord } from "./call-record.js";
import { OpenWaits } from "./open-waits.js";
import { monotonicMs, setImmediate, startTimer } from "./real-time.js";
import { Replay, type ReplayPlan } from "./replay.js";
import { type Failure, StepFailures } from "./step-failures.js";
import { StepFunctions } from "./step-function.js";
import { StepLog, type StepStore, type StoredStep } from "./step-log.js";
import { type OpenWait, Suspender } from "./suspender.js";
import { type Turn, Turns } from "./turns.js";

/** How a run ends without its handler returning or throwing. */
export type Interruption =
  | { readonly kind: "suspended"; readonly suspension: Suspension; readonly isResumable: boolean }
  /** The handler must be called again, in the same attempt. */
  | { readonly kind: "restart"; readonly paced: readonly number[] }
  | { readonly kind: "diverged"; readonly error: Error }
  | { readonly kind: "probed"; readonly isIndependent: boolean };

export interface RunOptions {
  readonly store: StepStore;
  readonly taskType: string;
  readonly hasOrderedKey?: boolean | undefined;
  readonly plan: ReplayPlan | undefined;
  /** When the handler was called, by `monotonicMs`. */
  readonly startedAtMs: number;
  /** In a unit test time is simulated, so an idle run is suspended immediately. */
  readonly isSimulated?: boolean;
  /** Minimum time that an idle run keeps its slot. Default: 0. */
  readonly minLingerMs?: () => number;
  /** Whether the worker is shutting down. */
  readonly isDraining: () => boolean;
  readonly onInterrupted: (interruption: Interruption) => void;
  /** Called when the suspended run makes a call, returns or throws. */
  readonly onActivity: () => void;
}

/** A replay that waits for the handler's own timers keeps its slot this long. */
const REPLAY_LINGER_MS = 1_000;
/** A waiting replay wakes its task itself. This is a fallback in case its worker has exited. */
const REPLAY_FALLBACK_MS = 10_000;
/**
 * The time limit for all probes of a failed attempt. Errors that are still unresolved then count as handled.
 */
const PROBES_TIMEOUT_MS = 10_000;

const HANDLER_END = "the end of the handler";

export class RunState {
  readonly options: RunOptions;
  readonly log: StepLog;
  readonly calls: CallRecord;
  readonly replay: Replay;
  readonly turns: Turns;
  readonly failures: StepFailures;
  readonly functions: StepFunctions;
  readonly suspender: Suspender;
  readonly waits: OpenWaits;
  /** Unprompted calls that were made before the record could be delivered. */
  readonly #prematureCalls = new WeakSet<Call>();
  #replayWait: OpenWait | undefined;
  #isAbandoned = false;

  constructor(options: RunOptions) {
    const { store, plan, startedAtMs } = options;
    const elapsedMs = (): number => monotonicMs() - startedAtMs;
    this.options = options;
    this.log = new StepLog(store, plan?.steps);
    this.calls = new CallRecord(this.log, elapsedMs, (error) => {
      store.signal.throwIfAborted();
      // A replay could not follow anything that the handler did next, including its catch blocks.
      this.diverge(error);
      return never();
    });
    this.failures = new StepFailures(this.log);
    this.functions = new StepFunctions(() => store.signal, options.hasOrderedKey === true);
    this.suspender = new Suspender(
      {
        onSuspended: (suspension, isResumable) => {
          this.waits.stop();
          options.onInterrupted({ kind: "suspended", suspension, isResumable });
        },
        onActivity: options.onActivity,
      },
      options.isSimulated !== true,
      options.minLingerMs,
    );
    this.waits = new OpenWaits(store, this.suspender);
    this.replay = new Replay(this.log, this.calls, plan, elapsedMs, {
      onChange: () => void this.#continueReplay(),
      onWait: (ms) => this.#waitForReplay(ms),
      restart: (paced) => void this.#abandon({ kind: "restart", paced }),
      onDiverged: (error) => this.diverge(error),
      onProbed: (isIndependent) => void this.#abandon({ kind: "probed", isIndependent }),
    });
    this.turns = new Turns(this.replay, () => this.suspender.isSuspended);
  }

  get isInStep(): boolean {
    return this.functions.scope?.isRunning === true;
  }

  get isProbe(): boolean {
    return this.options.plan?.probe !== undefined;
  }

  get isAbandoned(): boolean {
    return this.#isAbandoned;
  }

  /** Whether the run will finish with a snooze or be abandoned, regardless of what its handler does. */
  get isInterrupted(): boolean {
    return this.#isAbandoned || this.suspender.snoozeMs !== undefined;
  }

  /** Call it synchronously, when the handler makes a call. */
  begin(label: string): Call {
    const call = this.calls.begin(label, this.turns.enter());
    if (!this.suspender.isEnding) this.failures.recordCall(this.turns.number);
    if (call.isUnprompted && !this.log.isLoaded) this.#prematureCalls.add(call);
    this.suspender.isAboutToWait = false;
    return call;
  }

  /** Resolves once the run has its task and its record. */
  async ready(): Promise<void> {
    await this.suspender.ensureResumed();
    await this.log.load();
    this.replay.read();
  }

  /**
   * Resolves when a step or wait that has no stored outcome may start. Its marker may still be in flight.
   * @param isKnown whether the record shows that an earlier run made the call
   */
  async admit(call: Call, isKnown: boolean): Promise<void> {
    call.isLive = true;
    const isNew = !isKnown && !this.replay.hasMarkerFor(call);
    if (this.isProbe || (isNew && this.#restartIfPremature(call))) return never();
    if (isNew) await this.replay.admit(call);
    if (this.suspender.isEnding) return never();
    if (call.isUnprompted && !this.replay.hasMarkerFor(call)) this.calls.writeMarker(call);
  }

  /** Like `admit`, for a call that the record does not store, which a replay therefore cannot delay. */
  async admitRequest(call: Call): Promise<void> {
    if (this.isProbe) return;
    const followsError = this.failures.isFirstSinceError(call.label);
    if (!this.replay.hasMarkerFor(call)) {
      if (this.#restartIfPremature(call) || !this.replay.allows(call)) return never();
      if (followsError && !this.replay.allowsAfterError(call)) return never();
      // The call may be on a branch that a race or an error selected.
      if (followsError || this.calls.isContested(call)) this.calls.writeMarker(call);
    }
    await this.calls.written;
  }

  /** Resolves when the call's outcome may reach the handler. */
  async deliver(turn: Turn): Promise<void> {
    turn.call.isSettling = true;
    await this.turns.waitForTurn(turn);
    if (this.#isAbandoned) return never();
    this.calls.close(turn.call);
    this.suspender.isAboutToWait = false;
  }

  /** Called when the task has been assigned to this suspended run again. */
  resume(): void {
    this.suspender.resume();
    this.turns.schedule();
    // Let the calls that woke the task run before the waits that have finished since then.
    void this.suspender.track(async () => {
      await new Promise((resolve) => setImmediate(resolve));
      await this.waits.poll();
    });
  }

  /** Called when the handler returns. Resolves if the run is consistent with its record. */
  async admitResult(): Promise<void> {
    const call = this.begin(HANDLER_END);
    this.calls.discard(call);
    await this.ready();
    if (!this.isProbe && this.#restartIfPremature(call)) return never();
    await this.replay.admit(call);
  }

  /**
   * Called when the attempt fails. Discards the stored errors that no call depended on, so that the next
   * attempt runs their steps again. Parallel branches make calls too, so finding those errors requires a run
   * without them.
   * @param probe calls the handler again, and returns whether it repeated all its calls
   */
  async voidIndependentErrors(probe: (plan: ReplayPlan) => Promise<boolean>): Promise<void> {
    const { unconfirmed } = this.failures;
    if (unconfirmed.length === 0) return;
    const rethrownPrefix = `${RESERVED_STEP_PREFIX}rethrown:`;
    const steps = (await this.options.store.list()).filter(
      ({ name }) =>
        !name.startsWith(rethrownPrefix) || this.log.find(StepKind.RUN, name) !== undefined,
    );
    const counts = new Map([...this.calls.counts].filter(([label]) => label !== HANDLER_END));
    const deadlineMs = monotonicMs() + PROBES_TIMEOUT_MS;
    const areIndependent = (failures: readonly Failure[]): Promise<boolean> =>
      new Promise((resolve) => {
        const withheld = new Set(failures.map(({ call }) => call.key));
        const stopTimer = startTimer(deadlineMs - monotonicMs(), () => resolve(false));
        void probe({ steps, paced: [], probe: { withheld, counts } })
          .then(resolve)
          .finally(stopTimer);
      });
    const independent =
      unconfirmed.length > 1 && (await areIndependent(unconfirmed)) ? [...unconfirmed] : [];
    for (const failure of independent.length > 0 ? [] : unconfirmed) {
      if (monotonicMs() < deadlineMs && (await areIndependent([failure])))
        independent.push(failure);
    }
    await this.failures.voidFailures(independent);
  }

  /** See `Suspender.drain`. */
  async drain(willRunAgain: boolean): Promise<boolean> {
    this.suspender.hasFinished = true;
    this.waits.clear();
    this.replay.stop();
    this.functions.abortAll();
    if (this.suspender.snoozeMs === undefined && !this.suspender.isBusy) return true;
    return this.suspender.drain(willRunAgain);
  }

  /** Calls the handler again in the same attempt. */
  restart(): void {
    void this.#abandon({ kind: "restart", paced: this.options.plan?.paced ?? [] });
  }

  /** Fails the attempt without the handler being able to catch the error. */
  diverge(error: Error): void {
    void this.#abandon({ kind: "diverged", error });
  }

  close(): void {
    this.waits.clear();
    this.replay.stop();
    this.suspender.close();
  }

  /** Whether the record has a call after `position` that this run has not made. */
  hasUnreplayedAfter(position: number, wasCalled: (step: StoredStep) => boolean): boolean {
    const steps = this.log.steps.slice(position + 1);
    return (
      this.replay.expectsCalls ||
      steps.some(
        (step) =>
          step.fence !== 0 && !step.name.startsWith(RESERVED_STEP_PREFIX) && !wasCalled(step),
      )
    );
  }

  /** A native timer may have beaten a stored outcome only because the record took time to load. */
  #restartIfPremature(call: Call): boolean {
    if (!this.#prematureCalls.has(call) || this.log.steps.length === 0) return false;
    void this.#abandon({ kind: "restart", paced: [] });
    return true;
  }

  async #abandon(interruption: Interruption): Promise<void> {
    if (this.#isAbandoned) return;
    this.#isAbandoned = true;
    await this.suspender.ensureResumed();
    this.close();
    await this.drain(true);
    this.options.onInterrupted(interruption);
  }

  async #continueReplay(): Promise<void> {
    await this.suspender.ensureResumed();
    if (!this.#isAbandoned) this.turns.schedule();
  }

  #waitForReplay(ms: number | undefined): void {
    if (this.#replayWait !== undefined) this.suspender.waits.delete(this.#replayWait);
    this.#replayWait = undefined;
    if (ms === undefined || this.isProbe || this.options.isSimulated === true) return;
    const snoozeMs = Math.ceil(ms) + REPLAY_FALLBACK_MS;
    this.#replayWait = { snoozeMs, lingerMs: REPLAY_LINGER_MS };
    this.suspender.waits.add(this.#replayWait);
    this.suspender.check();
  }
}

/** A new promise each time, so that the abandoned handler can be garbage-collected. */
export function never(): Promise<never> {
  return new Promise(() => undefined);
}
