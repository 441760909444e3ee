// One call of a step's function, under its timeout.
import { KEY_HOLD_MS } from "../../../contract/worker-protocol.js";
import { AttemptAborted, type StepContext, StepTimeoutError } from "../handler.js";
import { startTimer } from "../real-time.js";
import type { Operation } from "./operation.js";
import { Scope } from "./scope.js";

export type StepFunction = (step: StepContext) => unknown;

/** How long a step that its handler has left behind may take to return. */
const ABANDON_GRACE_MS = 5_000;

const SOURCE = Symbol("try");
/** Most functions read neither, and both are slow to create. */
const CONTEXT = {
  signal: {
    enumerable: true,
    get(this: { [SOURCE]: StepTry }): AbortSignal {
      return this[SOURCE].signal;
    },
  },
  idempotencyKey: {
    enumerable: true,
    get(this: { [SOURCE]: StepTry }): string {
      return this[SOURCE].keyOf();
    },
  },
};

export class StepTry {
  readonly scope: Scope;
  /** It or an enclosing step has a timeout. */
  readonly isTimed: boolean;
  /** Its function has returned, thrown or timed out, and may make no further call. */
  isOver = false;
  /** Its outcome is ignored, even if the function has caught the error that told it so. */
  isDiscarded = false;
  /** It has timed out, or its handler has left it behind. */
  wasGivenUp = false;
  /** Its function has yet to reach its first `await`. */
  isStarting = true;
  readonly #timeoutMs: number | undefined;
  /** Its nested tries and submissions. */
  readonly #work: Promise<unknown>[] = [];
  #controller: AbortController | undefined;
  #giveUp: ((error: Error) => void) | undefined;
  #stopTimer: (() => void) | undefined;

  constructor(
    readonly step: Operation,
    prefix: string,
    timeoutMs: number | undefined,
    readonly keyOf: () => string,
    /** Its error would be the step's final one. */
    readonly isLast: boolean,
  ) {
    this.scope = new Scope(step.run, step.scope, prefix, this);
    this.isTimed = timeoutMs !== undefined || step.scope.step?.isTimed === true;
    this.#timeoutMs = timeoutMs;
  }

  get signal(): AbortSignal {
    return (this.#controller ??= new AbortController()).signal;
  }

  get isLive(): boolean {
    return !this.isOver && !this.isDiscarded;
  }

  /** Settles when the function does, or when it is given up on. */
  call(fn: StepFunction): Promise<unknown> {
    const timeoutMs = this.#timeoutMs;
    return new Promise((resolve, reject) => {
      if (timeoutMs !== undefined)
        this.#stopTimer = startTimer(timeoutMs, () => {
          const message = `step "${this.step.name}" did not finish within ${timeoutMs} ms`;
          this.#giveUp?.(new StepTimeoutError(message));
        });
      const returned = this.scope.enter(() => this.#run(fn));
      this.isStarting = false;
      this.#giveUp = (error) => {
        this.isOver = this.wasGivenUp = true;
        this.step.run.stragglers.add(this.step.id, returned);
        reject(error);
        this.abort(error);
      };
      returned.then(resolve, reject);
    });
  }

  /** The try does not finish before this work, so that a call that the function has not awaited is not lost. */
  include<Value>(work: Promise<Value>): Promise<Value> {
    this.#work.push(work);
    // The caller's own promise, so that a rejection which it ignores is still reported.
    return work.then();
  }

  abort(reason: unknown): void {
    (this.#controller ??= new AbortController()).abort(reason);
    for (const nested of this.scope.open) nested.abort?.(reason);
  }

  abandon(): void {
    const reason = new AttemptAborted("superseded");
    this.#stopTimer?.();
    this.#stopTimer = startTimer(ABANDON_GRACE_MS, () => this.#giveUp?.(reason));
    this.abort(reason);
  }

  discard(): void {
    this.isDiscarded = true;
    this.step.scope.step?.discard();
  }

  async #run(fn: StepFunction): Promise<unknown> {
    try {
      const source = Object.defineProperty({}, SOURCE, { value: this });
      return await fn(Object.defineProperties(source, CONTEXT) as StepContext);
    } finally {
      this.isOver = true;
      if (this.#work.length > 0) await Promise.allSettled(this.#work);
      this.#stopTimer?.();
    }
  }
}

/** The functions that were given up on, and have not returned. */
export class Stragglers {
  readonly #running = new Map<string, Promise<unknown>>();

  get size(): number {
    return this.#running.size;
  }

  add(stepId: string, returned: Promise<unknown>): void {
    const settled: Promise<unknown> = Promise.allSettled([returned]).then(
      () => this.#running.get(stepId) === settled && this.#running.delete(stepId),
    );
    this.#running.set(stepId, settled);
  }

  /** With an ordered key, their writes should precede those of the next try and of the key's next task. */
  async wait(stepIds = [...this.#running.keys()]): Promise<void> {
    const running = stepIds.flatMap((id) => this.#running.get(id) ?? []);
    await new Promise<void>((resolve) => {
      const stopTimer = startTimer(KEY_HOLD_MS, resolve);
      void Promise.all(running).then(stopTimer).then(resolve);
    });
    for (const id of stepIds) this.#running.delete(id);
  }
}
