// Runs the function of a step, under its timeout.
import { AsyncLocalStorage } from "node:async_hooks";
import { setMaxListeners } from "node:events";
import { AttemptAborted, StepTimeoutError } from "./handler.js";
import { startTimer } from "./real-time.js";
import type { StepPolicy } from "./step-arguments.js";

/** The step whose function the current code was called from. */
export interface StepScope {
  readonly owner: object;
  readonly name: string;
  readonly parent: StepScope | undefined;
  isRunning: boolean;
  hasNested?: boolean;
  /** Set if the function called `ctx.snooze`. Its result is then discarded, even if it caught the error. */
  snoozeError?: Error;
}

export type StepFunction = (signal: AbortSignal) => unknown;

const scopes = new AsyncLocalStorage<StepScope>();

export class StepFunctions {
  readonly #signal: () => AbortSignal;
  /** The controllers of the running functions that were given a signal. */
  readonly #controllers = new Set<AbortController>();

  /** @param signal returns the attempt's signal */
  constructor(signal: () => AbortSignal) {
    this.#signal = signal;
  }

  get scope(): StepScope | undefined {
    const scope = scopes.getStore();
    return scope?.owner === this ? scope : undefined;
  }

  /** Without a policy, `run` gets no argument: it may be a function with an optional parameter of its own. */
  async run(name: string, run: StepFunction, policy: StepPolicy | undefined): Promise<unknown> {
    const scope: StepScope = { owner: this, name, parent: this.scope, isRunning: true };
    try {
      const result = await scopes.run(scope, async () =>
        policy === undefined
          ? await (run as () => unknown)()
          : await this.#withSignal(name, run, policy),
      );
      if (scope.snoozeError !== undefined) throw scope.snoozeError;
      return result;
    } finally {
      scope.isRunning = false;
    }
  }

  /** Call it when the handler has finished. */
  abortAll(): void {
    for (const controller of this.#controllers) controller.abort(new AttemptAborted("superseded"));
  }

  async #withSignal(name: string, run: StepFunction, { timeoutMs }: StepPolicy): Promise<unknown> {
    const controller = new AbortController();
    const attemptSignal = this.#signal();
    const forwardAbort = (): void => controller.abort(attemptSignal.reason);
    let stopTimer: (() => void) | undefined;
    this.#controllers.add(controller);
    setMaxListeners(0, attemptSignal);
    attemptSignal.addEventListener("abort", forwardAbort);
    try {
      return await new Promise((resolve, reject) => {
        if (timeoutMs !== undefined) {
          stopTimer = startTimer(timeoutMs, () => {
            const error = new StepTimeoutError(
              `step "${name}" did not finish within ${timeoutMs} ms`,
            );
            reject(error);
            controller.abort(error);
          });
        }
        Promise.resolve(run(controller.signal)).then(resolve, reject);
      });
    } finally {
      stopTimer?.();
      attemptSignal.removeEventListener("abort", forwardAbort);
      this.#controllers.delete(controller);
    }
  }
}
