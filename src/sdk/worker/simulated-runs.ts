// Runs a handler against in-memory steps. It replays after each wait, as in a mesh, but waits take no time.
import { AsyncLocalStorage } from "node:async_hooks";
import { failureOf } from "../../worker/attempts/outcome.js";
import { monotonicMs, setImmediate, startTimer } from "../../worker/attempts/real-time.js";
import type { Interruption, RunOptions } from "../../worker/attempts/replay/run-state.js";
import type { StoredStep } from "../../worker/attempts/steps/step-log.js";
import { type SettledOutcome, Steps, TaskSnoozed } from "../../worker/attempts/steps/steps.js";
import { ThreadRuns } from "../../worker/attempts/steps/thread-runs.js";
import { enableTimerHook, observeTimers } from "../../worker/attempts/steps/timer-hook.js";
import {
  StaleResultError,
  UnstorableResultError,
} from "../../worker/attempts/workflow/final-errors.js";
import type { MemorySteps } from "./memory-steps.js";

/** How long the handler's own timers and I/O may take before simulated time moves on. */
const NATIVE_WORK_MS = 500;
const NATIVE_POLL_MS = 5;

/** Keeps code that outlives a suspended run out of the replay, which has the same context. */
const currentRun = new AsyncLocalStorage<{ readonly store: MemorySteps; readonly steps: Steps }>();

/** Tests share module-level limiters as tasks do. */
const thread = new ThreadRuns();

type RunOutcome = Interruption | (SettledOutcome & { readonly kind: "settled" });

export class SimulatedRuns {
  readonly #store: MemorySteps;
  readonly #task: RunOptions["task"];
  readonly #onRun: () => void;
  #latestSteps: Steps;
  #rollbackCause: unknown;

  /** @param onRun is called before each call of the handler */
  constructor(store: MemorySteps, task: RunOptions["task"], onRun: () => void) {
    this.#store = store;
    this.#task = task;
    this.#onRun = onRun;
    // These steps serve a test that calls the handler directly. Nothing can replay that call, so it resumes in
    // place after each wait.
    const steps: Steps = this.#createSteps(store.stored, (interruption) => {
      if (interruption.kind !== "suspended" || !interruption.isResumable) return;
      store.advance(interruption.suspension);
      steps.run.resume();
    });
    this.#latestSteps = steps;
  }

  get steps(): Steps {
    const current = currentRun.getStore();
    return current?.store === this.#store ? current.steps : this.#latestSteps;
  }

  /** Runs one attempt, and the rollback if the attempt makes the task dead. */
  async attempt(code: () => unknown): Promise<unknown> {
    for (;;) {
      const stored = await this.#store.list();
      const disableHook = enableTimerHook();
      thread.onAttemptStarted();
      const runOutcome = await this.#run(code, stored).finally(disableHook);
      const { run } = this.#latestSteps;
      thread.onAttemptFinished();
      run.close();
      if (runOutcome.kind === "diverged") {
        const { error } = runOutcome;
        const isDeath = error instanceof StaleResultError || error instanceof UnstorableResultError;
        if (!(isDeath && this.#store.startRollback())) throw error;
        this.#rollbackCause = error;
      } else if (runOutcome.kind === "settled") {
        const { isThrown, value } = runOutcome;
        if (!isThrown) return value;
        const isDead =
          run.isLastAttempt || run.errors.isFinal(value) || !failureOf(value).retryable;
        if (!isDead || !this.#store.startRollback()) throw value;
        this.#rollbackCause = value;
      } else if (runOutcome.suspension.rolledBack === true) {
        this.#store.mark("rolled-back");
        throw this.#rollbackCause;
      } else if (runOutcome.isResumable) this.#store.advance(runOutcome.suspension);
      else if (!run.isRestarting) throw new TaskSnoozed(runOutcome.suspension.snoozeMs ?? 0);
    }
  }

  #run(code: () => unknown, stored: readonly StoredStep[]): Promise<RunOutcome> {
    const resourcesBefore = activeResources();
    return new Promise((resolve) => {
      let activityCount = 0;
      // A resource that closes elsewhere in the process can hide the handler's timer from the count.
      const hasTimerBefore = (atMs: number): boolean =>
        [...steps.run.timers.live].some(({ dueMs }) => dueMs < atMs);
      const onInterrupted = async (interruption: Interruption): Promise<void> => {
        const activityBefore = activityCount;
        const deadlineMs = monotonicMs() + NATIVE_WORK_MS;
        const isResumable = interruption.kind === "suspended" && interruption.isResumable;
        await new Promise((settle) => setImmediate(settle));
        while (
          isResumable &&
          activityCount === activityBefore &&
          (activeResources() > resourcesBefore || hasTimerBefore(deadlineMs)) &&
          monotonicMs() < deadlineMs
        )
          await new Promise((settle) => startTimer(NATIVE_POLL_MS, () => setImmediate(settle)));
        const isBackingOff =
          isResumable && activityCount === activityBefore && steps.run.pending.size > 0;
        if (isBackingOff) this.#store.advance(interruption.suspension);
        if (isBackingOff || activityCount > activityBefore) {
          steps.run.resume();
          return;
        }
        resolve(interruption);
      };
      const steps = this.#createSteps(stored, (interruption) => void onInterrupted(interruption), {
        onActivity: () => (activityCount += 1),
        thread,
      });
      this.#latestSteps = steps;
      this.#onRun();
      const finish = async (outcome: SettledOutcome): Promise<void> =>
        resolve({ ...(await steps.finishHandler(outcome, true)), kind: "settled" });
      void new Promise((settle) =>
        settle(currentRun.run({ store: this.#store, steps }, () => observeTimers(steps.run, code))),
      ).then(
        (value) => finish({ isThrown: false, value }),
        (value: unknown) => finish({ isThrown: true, value }),
      );
    });
  }

  #createSteps(
    steps: readonly StoredStep[],
    onInterrupted: (interruption: Interruption) => void,
    options: Pick<RunOptions, "onActivity" | "thread"> = { onActivity: () => undefined },
  ): Steps {
    return new Steps({
      ...{ store: this.#store, task: this.#task, steps, onInterrupted, ...options },
      fence: () => 1,
      isSimulated: true,
      isDraining: () => false,
    });
  }
}

function activeResources(): number {
  return process.getActiveResourcesInfo().filter((kind) => kind !== "Immediate").length;
}
