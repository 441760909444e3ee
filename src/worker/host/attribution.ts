// Tracks which attempt's code is running across timers, promises and callbacks. This attributes an uncaught
// error, a call to process.exit or a blocking loop to an attempt. It costs about 0.1 µs per callback.
import { AsyncLocalStorage, createHook } from "node:async_hooks";
import { builtins } from "../attempts/builtins.js";
import type { AttemptNumber } from "../protocol/messages.js";
import type { SharedCell } from "../protocol/shared-cell.js";

/** Code that blocks the event loop for longer than this is reported. */
const BLOCKED_THRESHOLD_MS = 200;

export class Attribution {
  readonly #storage = new AsyncLocalStorage<AttemptNumber>();
  readonly #cell: SharedCell | undefined;
  readonly #onBlocked: (number: AttemptNumber, durationMs: number) => void;
  /** The stack of enclosing attempts. Callbacks can nest, as when an emitter calls its listeners. */
  readonly #enclosingAttempts: AttemptNumber[] = [];
  #depth = 0;
  #current: AttemptNumber = 0;
  #enteredAtMs = 0;

  /** @param onBlocked called when an attempt that blocked the event loop finally yields */
  constructor(
    cell: SharedCell | undefined,
    onBlocked: (number: AttemptNumber, durationMs: number) => void,
  ) {
    this.#cell = cell;
    this.#onBlocked = onBlocked;
    createHook({
      before: () => this.#enter(this.current),
      after: () => this.#leave(),
    }).enable();
  }

  /** The attempt that the calling code belongs to, or 0. */
  get current(): AttemptNumber {
    return this.#storage.getStore() ?? 0;
  }

  /** Runs an attempt's code. Asynchronous work that it starts is attributed to the same attempt. */
  run<Result>(number: AttemptNumber, code: () => Result): Result {
    return this.#storage.run(number, () => {
      this.#enter(number);
      try {
        return code();
      } finally {
        this.#leave();
      }
    });
  }

  #enter(number: AttemptNumber): void {
    this.#enclosingAttempts[this.#depth] = this.#current;
    this.#depth += 1;
    if (this.#current === 0 && number !== 0) this.#enteredAtMs = builtins.elapsedMs();
    this.#setCurrent(number);
  }

  #leave(): void {
    const exited = this.#current;
    if (this.#depth > 0) this.#depth -= 1;
    else this.#enclosingAttempts[0] = 0;
    this.#setCurrent(this.#enclosingAttempts[this.#depth] ?? 0);
    if (exited === 0 || this.#current !== 0) return;
    const durationMs = builtins.elapsedMs() - this.#enteredAtMs;
    if (durationMs > BLOCKED_THRESHOLD_MS) this.#onBlocked(exited, Math.round(durationMs));
  }

  #setCurrent(number: AttemptNumber): void {
    if (this.#current === number) return;
    this.#current = number;
    if (this.#cell !== undefined) this.#cell.current = number;
  }
}
