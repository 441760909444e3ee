// Whose code runs: each attempt's code, and all that it sets going, is followed through timers,
// promises and callbacks, so that an error that nobody catches, a call of process.exit or a loop that
// never yields has a name. Costs about 0.1 µs a callback.
import { AsyncLocalStorage, createHook } from "node:async_hooks";
import { own } from "../attempts/own-builtins.js";
import type { AttemptNumber } from "../protocol/messages.js";
import type { SharedCell } from "../protocol/shared-cell.js";

/** Code that lets nothing else run for longer than this is told of. */
const NOTED_MS = 200;

/** The attempt that a run belongs to. It changes when a suspended run is continued. */
export interface RunOwner {
  number: AttemptNumber;
}

export class Attribution {
  readonly #storage = new AsyncLocalStorage<RunOwner>();
  readonly #cell: SharedCell | undefined;
  readonly #onBlocked: (number: AttemptNumber, forMs: number) => void;
  /** Those within whose code others were entered, as an emitter enters its listeners'. */
  readonly #outer: AttemptNumber[] = [];
  #depth = 0;
  #current: AttemptNumber = 0;
  #enteredAtMs = 0;

  /** @param onBlocked hears of an attempt that has let nothing else run, once it does */
  constructor(
    cell: SharedCell | undefined,
    onBlocked: (number: AttemptNumber, forMs: number) => void,
  ) {
    this.#cell = cell;
    this.#onBlocked = onBlocked;
    createHook({
      before: () => this.#enter(this.current),
      after: () => this.#leave(),
    }).enable();
  }

  /** Whose code asks this; 0: nobody's. */
  get current(): AttemptNumber {
    return this.#storage.getStore()?.number ?? 0;
  }

  /** Runs the code of an attempt; what it sets going is its own, too. */
  run<Result>(owner: RunOwner, code: () => Result): Result {
    return this.#storage.run(owner, () => {
      this.#enter(owner.number);
      try {
        return code();
      } finally {
        this.#leave();
      }
    });
  }

  #enter(number: AttemptNumber): void {
    this.#outer[this.#depth] = this.#current;
    this.#depth += 1;
    if (this.#current === 0 && number !== 0) this.#enteredAtMs = own.elapsedMs();
    this.#set(number);
  }

  #leave(): void {
    const left = this.#current;
    if (this.#depth > 0) this.#depth -= 1;
    else this.#outer[0] = 0;
    this.#set(this.#outer[this.#depth] ?? 0);
    if (left === 0 || this.#current !== 0) return;
    const forMs = own.elapsedMs() - this.#enteredAtMs;
    if (forMs > NOTED_MS) this.#onBlocked(left, Math.round(forMs));
  }

  #set(number: AttemptNumber): void {
    if (this.#current === number) return;
    this.#current = number;
    if (this.#cell !== undefined) this.#cell.current = number;
  }
}
