// Runs a handler on the real engine in a unit test. It replays after every outcome, and stops a program that a replay
// could get wrong.
import { CallKind, FactType, Reversal } from "../../gen/mesh/v1/workflow.js";
import { TaskSnoozed, TaskStoppedError } from "../../worker/attempts/handler.js";
import { failureOf } from "../../worker/attempts/outcome.js";
import { pause } from "../../worker/attempts/real-time.js";
import type { Ending, RunHost } from "../../worker/attempts/workflow/host.js";
import { Effect, type Operation, type Thrown } from "../../worker/attempts/workflow/operation.js";
import { Run } from "../../worker/attempts/workflow/run.js";
import { currentScope } from "../../worker/attempts/workflow/scope.js";
import { Sleep } from "../../worker/attempts/workflow/timed-calls.js";
import type { MemoryTask } from "./memory-task.js";

/** Long enough for `Date.now()` to differ between two runs. */
const CLOCK_TICK_MS = 2;
const OUTSIDE_STEPS =
  "move the clock readings, random values and I/O that decide this into a step, or use ctx.now and ctx.sleepUntil";

type Settled = { readonly kind: "settled"; readonly value: unknown; readonly thrown?: Thrown };

export interface StrictOptions extends Pick<RunHost, "defaults" | "aroundStep"> {
  readonly attempt: number;
  /** @param isFirst of an attempt */
  readonly onRun: (isFirst: boolean) => void;
}

export class StrictRuns {
  readonly #task: MemoryTask;
  readonly #options: StrictOptions;
  readonly #childIds = new Map<string, string>();
  #latest: Run | undefined;
  /** By scope, the calls of the attempt's earlier runs. */
  readonly #path = new Map<string, string[]>();
  /** By scope, how many calls the current run has made. */
  readonly #progress = new Map<string, number>();
  #isYielding = false;
  #lateReason: string | undefined;
  #hasFailed = false;

  constructor(task: MemoryTask, options: StrictOptions) {
    this.#task = task;
    this.#options = options;
  }

  /** The run of the calling code. */
  get current(): Run {
    const run = currentScope()?.run;
    return run?.host.store === this.#task ? run : (this.#latest ??= this.#directRun());
  }

  /** Runs one attempt, and the rollback if the attempt makes the task dead. */
  async attempt(code: () => unknown): Promise<unknown> {
    if (this.#hasFailed) this.#task.decide(FactType.RETRIED);
    this.#hasFailed = true;
    this.#path.clear();
    this.#options.onRun(true);
    this.#lateReason = undefined;
    if (this.#task.journal.isRollingBack) await this.#runToEnd(code);
    if (this.#task.journal.isRollingBack) this.#task.decide(FactType.ROLLBACK_FINISHED);
    const { value, thrown, isDead } = await this.#runToEnd(code);
    this.#hasFailed = isDead;
    if (thrown === undefined) return value;
    if (isDead && this.#task.hasUndos) {
      this.#task.decide(FactType.ROLLBACK_STARTED);
      await this.#runToEnd(code);
      this.#task.decide(FactType.ROLLBACK_FINISHED);
    }
    throw thrown.error;
  }

  /** Returns once the handler has settled twice in the same way, or its rollback has finished. */
  async #runToEnd(code: () => unknown): Promise<Omit<Settled, "kind"> & { isDead: boolean }> {
    let first: (Settled & { isDead: boolean }) | undefined;
    for (;;) {
      const [run, ended] = this.#start(code);
      const ending = await ended;
      run.close();
      if (this.#lateReason !== undefined) throw new TaskStoppedError(this.#lateReason);
      if (ending.kind === "failed") throw ending.error;
      if (ending.kind === "settled") {
        if (this.#task.signal.aborted) return { ...ending, isDead: false };
        this.#checkEnd(run, ending, first);
        // Only the first run has the original error of a step. A replay would get past an error outside steps.
        first ??= { ...ending, isDead: this.#isDeath(run, ending.thrown) };
        const isTransient = ending.thrown && run.failuresIn(ending.thrown.error).length === 0;
        if (isTransient || !run.turns.hasDeliveredNew) return first;
      } else if (ending.suspension.rolledBack === true) return { value: undefined, isDead: true };
      else if (ending.suspension.knownEvents !== undefined) this.#task.waitOut(ending.suspension);
      else if (!this.#isYielding) throw new TaskSnoozed(ending.suspension.snoozeMs ?? 0);
      if (this.#task.journal.calls.some(({ kind }) => kind === CallKind.SLEEP))
        await pause(CLOCK_TICK_MS, this.#task.signal);
    }
  }

  #start(code: () => unknown): [Run, Promise<Ending | Settled>] {
    const { promise: ended, resolve: onEnded } = Promise.withResolvers<Ending | Settled>();
    const run: Run = (this.#latest = new Run({
      ...this.#host(),
      onEnded,
      // A running step may depend on one that starts later.
      shouldYield: () =>
        (this.#isYielding = !run.isBusy && run.turns.isCaughtUp && run.turns.hasDeliveredNew),
      onAdmitted: (operation) => this.#check(operation),
    }));
    this.#progress.clear();
    this.#isYielding = false;
    this.#options.onRun(false);
    const finish = async (value: unknown, thrown?: Thrown): Promise<void> => {
      run.noteStray();
      await run.settle(thrown, true);
      onEnded({ kind: "settled", value, ...(thrown && { thrown }) });
    };
    new Promise((resolve) => resolve(run.top.enter(code))).then(finish, (error: unknown) =>
      finish(undefined, { error }),
    );
    return [run, ended];
  }

  /** Serves a test that calls its handler directly. Nothing can replay that, so it continues after each wait. */
  #directRun(): Run {
    const run: Run = new Run({
      ...this.#host(),
      shouldYield: () => false,
      skipWait: (suspension) => (this.#task.waitOut(suspension), true),
      onEnded: (ending) => {
        const error =
          ending.kind === "failed"
            ? ending.error
            : new TaskSnoozed(ending.suspension.snoozeMs ?? 0);
        for (const { promise } of run.open) promise.rejectQuietly(error);
        this.#latest = undefined;
      },
    });
    return run;
  }

  #host(): Omit<RunHost, "shouldYield" | "onEnded"> {
    const task = this.#task;
    task.fence += 1;
    return {
      ...this.#options,
      store: task,
      taskId: task.id,
      isResumed: true,
      keepsSlot: false,
      childId: (type, identity) => {
        const key = JSON.stringify([type, identity]);
        const id = this.#childIds.get(key) ?? `child-${this.#childIds.size + 1}`;
        this.#childIds.set(key, id);
        return id;
      },
      pause: (delayMs) => Promise.resolve(delayMs).then((ms) => task.skip(ms)),
      recordLate: (_, value) => (this.#lateReason = JSON.parse(value) as string),
    };
  }

  #isDeath(run: Run, thrown: Thrown | undefined): boolean {
    if (thrown === undefined) return false;
    const { attempt, defaults } = this.#options;
    const isLast = (run.resetsAttempts ? 1 : attempt) >= (defaults.maxAttempts ?? 1);
    return isLast || !failureOf(thrown.error).retryable || run.failuresIn(thrown.error).length > 0;
  }

  #check(operation: Operation): void {
    const { kind, label, scope, recorded, reversal, run } = operation;
    // Submissions may come in any order, and the engine checks their data.
    if (kind === CallKind.SUBMIT || kind === CallKind.UNSPECIFIED || run.rollback) return;
    const calls = this.#path.get(scope.prefix) ?? [];
    const index = this.#progress.get(scope.prefix) ?? 0;
    this.#path.set(scope.prefix, calls);
    this.#progress.set(scope.prefix, index + 1);
    if ((calls[index] ??= label) !== label)
      run.stop(undefined, otherPath(run, label, calls[index]));
    if (operation instanceof Sleep && recorded?.digest && recorded.digest !== operation.digest)
      operation.stop(`a replay has asked for another duration of ${label}: ${OUTSIDE_STEPS}`);
    if (operation instanceof Effect && operation.followsUndo && reversal === Reversal.UNSPECIFIED)
      operation.stop(
        `${label} follows a step with an undo, so a rollback must know what to do with it: give it an undo function, undo: "none" or final: true`,
      );
  }

  /** @throws TaskStoppedError if the handler has finished sooner than in an earlier run, or in another way */
  #checkEnd(run: Run, { thrown }: Settled, first: Settled | undefined): void {
    const end = thrown === undefined ? "a return" : "an error";
    if (first !== undefined && (first.thrown === undefined) !== (thrown === undefined))
      throw new TaskStoppedError(otherPath(run, end, first.thrown ? "an error" : "a return"));
    // An error outside steps fails the attempt wherever it occurs.
    if (thrown !== undefined && run.failuresIn(thrown.error).length === 0) return;
    for (const [prefix, calls] of this.#path) {
      const missed = calls[this.#progress.get(prefix) ?? 0];
      if (missed !== undefined) throw new TaskStoppedError(otherPath(run, end, missed));
    }
  }
}

function otherPath({ loss }: Run, found: string, expected: string): string {
  const remedy = loss === undefined ? OUTSIDE_STEPS : `the copy of a step's error ${loss}`;
  return `a replay has taken another path, and reached ${found} instead of ${expected}: ${remedy}`;
}
