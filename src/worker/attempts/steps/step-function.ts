// Runs the function of a step, under its timeout and with its idempotency key.
import { AsyncLocalStorage } from "node:async_hooks";
import { createHash } from "node:crypto";
import { KEY_HOLD_MS } from "../../../contract/worker-protocol.js";
import { AttemptAborted, type StepContext, StepTimeoutError } from "../handler.js";
import { startTimer } from "../real-time.js";
import type { StepPolicy } from "./step-arguments.js";
import type { StepLog } from "./step-log.js";
import { unobserved } from "./timer-hook.js";

/** The step whose function the current code was called from. */
export interface StepScope {
  readonly owner: object;
  readonly name: string;
  readonly parent: StepScope | undefined;
  isRunning: boolean;
  /** This step or an enclosing one has a timeout. */
  readonly isTimed?: boolean;
  hasNested?: boolean;
  /** The try has timed out or failed, but its code may still be running, alongside the step's next try. */
  isDiscarded?: boolean;
  /**
   * Set if the function called `ctx.snooze`, or if the end of the run interrupted a nested step of a workflow. Its
   * result is then discarded, even if it caught the error.
   */
  interruption?: Error;
  onFinished?: () => unknown;
}

export type StepFunction = (step: StepContext) => unknown;

/** A step with an undo may finish for this long after its attempt. Aborting it would leave its effect unknown. */
export const UNDOABLE_GRACE_MS = 30_000;

const MISSING_CONTEXT = /^Cannot .*'idempotencyKey'/;

/** Most functions never read their key, so it is computed on demand, by an accessor that all contexts share. */
const GET_KEY = Symbol("idempotencyKey");
const KEY_DESCRIPTOR = {
  get(this: { readonly [GET_KEY]: () => string }): string {
    return this[GET_KEY]();
  },
};

const scopes = new AsyncLocalStorage<StepScope>();

export class StepFunctions {
  readonly #signal: () => AbortSignal;
  readonly #keyOf: (step: string) => string;
  /** These abort the running functions that were given a signal. */
  readonly #aborts = new Set<(reason: unknown) => void>();
  /** The calls that have not returned, by step name. Undefined unless the task has an ordered or debounce key. */
  readonly #unreturned: Map<string, Promise<unknown>> | undefined;
  readonly #onError: ((error: unknown) => Promise<unknown> | undefined) | undefined;
  #forwardsAbort = false;

  /** @param signal returns the attempt's signal */
  constructor(
    signal: () => AbortSignal,
    keyOf: (step: string) => string,
    hasOrderedKey: boolean,
    onError?: (error: unknown) => Promise<unknown> | undefined,
  ) {
    this.#onError = onError;
    this.#unreturned = hasOrderedKey ? new Map() : undefined;
    this.#signal = signal;
    this.#keyOf = keyOf;
  }

  get scope(): StepScope | undefined {
    const scope = scopes.getStore();
    return scope?.owner === this ? scope : undefined;
  }

  /** Without a policy, `run` gets no argument: it may be a function with an optional parameter of its own. */
  async run(name: string, run: StepFunction, policy: StepPolicy | undefined): Promise<unknown> {
    if (this.#unreturned?.has(name) === true) {
      await this.waitForReturn([name]);
      this.#signal().throwIfAborted();
    }
    const parent = this.scope;
    const isTimed = policy?.timeoutMs !== undefined || parent?.isTimed === true;
    const scope: StepScope = { owner: this, name, parent, isTimed, isRunning: true };
    try {
      const result = await scopes.run(scope, () =>
        policy === undefined
          ? this.#track(name, (run as () => unknown)())
          : this.#withSignal(scope, run, policy),
      );
      if (scope.interruption !== undefined) throw scope.interruption;
      return result;
    } catch (error) {
      if (policy === undefined && error instanceof TypeError && MISSING_CONTEXT.test(error.message))
        error.message += " (pass options to ctx.step, even {}, so that its function gets the key)";
      const handling = this.#onError?.(error);
      if (handling !== undefined) await handling;
      throw error;
    } finally {
      scope.isRunning = false;
      scope.onFinished?.();
    }
  }

  /** Discards the results of the steps that enclose the caller, even if they catch the returned error. */
  interrupt(innermost = this.scope): Error {
    const error = new AttemptAborted("superseded");
    for (let scope = innermost; scope?.isRunning === true; scope = scope.parent)
      scope.interruption ??= error;
    return error;
  }

  /** Call it when the handler has finished. */
  abortAll(reason?: unknown): void {
    for (const abort of this.#aborts) abort(reason ?? new AttemptAborted("superseded"));
  }

  /**
   * Waits up to KEY_HOLD_MS for functions that have timed out or outlived their handler, so that their writes precede
   * those of a retry and of the key's next task. Undefined if there are none.
   */
  waitForReturn(names = [...(this.#unreturned?.keys() ?? [])]): Promise<void> | undefined {
    const calls = names.flatMap((name) => this.#unreturned?.get(name) ?? []);
    if (calls.length === 0) return undefined;
    return new Promise((resolve) => {
      const stopTimer = startTimer(KEY_HOLD_MS, () => {
        for (const name of names) this.#unreturned?.delete(name);
        resolve();
      });
      void unobserved.allSettled(calls).then(stopTimer).then(resolve);
    });
  }

  #track(name: string, result: unknown): Promise<unknown> {
    const call = Promise.resolve(result);
    const unreturned = this.#unreturned;
    if (unreturned === undefined) return call;
    unreturned.set(name, call);
    return call.finally(() => unreturned.get(name) === call && unreturned.delete(name));
  }

  async #withSignal(
    scope: StepScope,
    run: StepFunction,
    { timeoutMs, undo }: StepPolicy,
  ): Promise<unknown> {
    const { name } = scope;
    const controller = new AbortController();
    const context = contextOf(controller.signal, () => this.#keyOf(name));
    let stopGrace: (() => void) | undefined;
    const abort = (reason: unknown): void => {
      if (undo === undefined) controller.abort(reason);
      else stopGrace ??= startTimer(UNDOABLE_GRACE_MS, () => controller.abort(reason));
    };
    let stopTimer: (() => void) | undefined;
    this.#aborts.add(abort);
    if (!this.#forwardsAbort) {
      const attempt = this.#signal();
      attempt.addEventListener("abort", () => this.abortAll(attempt.reason));
      this.#forwardsAbort = true;
    }
    try {
      return await new Promise((resolve, reject) => {
        if (timeoutMs !== undefined) {
          stopTimer = startTimer(timeoutMs, () => {
            const error = new StepTimeoutError(
              `step "${name}" did not finish within ${timeoutMs} ms`,
            );
            scope.isDiscarded = true;
            reject(error);
            controller.abort(error);
          });
        }
        this.#track(name, run(context)).then(resolve, reject);
      });
    } finally {
      stopTimer?.();
      stopGrace?.();
      this.#aborts.delete(abort);
    }
  }
}

function contextOf(
  signal: AbortSignal & { signal?: AbortSignal; [GET_KEY]?: () => string },
  getKey: () => string,
): StepContext {
  signal.signal = signal;
  signal[GET_KEY] = getKey;
  return Object.defineProperty(signal, "idempotencyKey", KEY_DESCRIPTOR) as StepContext;
}

/** A signal is slow to create, and an arrow function without parameters cannot observe it. */
export function canTakeArgument(run: StepFunction): boolean {
  return !/^(?:async\s*)?\(\)\s*=>/.test(Function.prototype.toString.call(run));
}

export function outermostOf(scope: StepScope): StepScope {
  return scope.parent === undefined ? scope : outermostOf(scope.parent);
}

/**
 * The stored name already differs for each iteration, and after an undo. An effect is also meant to happen again after
 * a retry from a step. Changing this function would repeat the effects of unfinished steps.
 */
export function idempotencyKeyOf(taskId: string, log: StepLog, step: string): string {
  const retry = log.steps[log.lastPositionOf("retried:")]?.name ?? "";
  return createHash("sha256")
    .update(JSON.stringify([taskId, step, retry]))
    .digest("hex")
    .replace(/^(.{8})(.{4})(.{3})(.{3})(.{12}).*/, "$1-$2-4$3-8$4-$5");
}
