// The calls of one run that a handler expects to settle, such as steps. Each may hold a lock or a slot of a limiter
// that other tasks share, so they can be rejected once the run is lost. thread-runs.ts decides when.
import { STEP_LIMITS } from "../../../contract/input/request-limits.js";
import { AttemptAborted } from "../handler.js";
import { setImmediate } from "../real-time.js";
import { afterSettling } from "./suspender.js";
import { sourcesOf } from "./step-errors.js";

let releaseErrors: WeakSet<object> | undefined;

export class PendingCalls {
  readonly #rejecters = new Set<(error: Error) => void>();
  readonly #onChange: () => void;
  #error: Error | undefined;
  /** Stops a handler that retries every error. */
  #remainingRejections: number = STEP_LIMITS.steps;

  constructor(onChange: () => void) {
    this.#onChange = onChange;
  }

  get size(): number {
    return this.#rejecters.size;
  }

  /** Makes the call, unless the run has been released. Returns the promise to give to the handler. */
  watch<Value>(call: () => Promise<Value>): Promise<Value> {
    return new Promise((resolve, reject) => {
      const error = this.#error;
      if (error !== undefined) {
        if ((this.#remainingRejections -= 1) > 0) setImmediate(() => reject(error));
        return;
      }
      const remove = (): void => {
        if (this.#rejecters.delete(reject)) this.#onChange();
      };
      // An async stack trace ends at a promise with two subscribers. See call-origins.ts.
      afterSettling(call(), remove).then(resolve, reject);
      this.#rejecters.add(reject);
      this.#onChange();
    });
  }

  /** Rejects these calls and all later ones. */
  release(): void {
    this.#error ??= createReleaseError();
    for (const reject of this.#rejecters) reject(this.#error);
    this.#rejecters.clear();
  }
}

/** Nothing may await a branch of a lost run, and its rejection must not terminate the process. */
function createReleaseError(): Error {
  if (releaseErrors === undefined) {
    const errors = (releaseErrors = new WeakSet());
    const emit = process.emit.bind(process) as (...args: unknown[]) => boolean;
    const isRelease = (reason: unknown): boolean =>
      [...sourcesOf(reason)].some((source) => errors.has(source as object));
    Reflect.set(
      process,
      "emit",
      (...args: unknown[]) =>
        (args[0] === "unhandledRejection" && isRelease(args[1])) || emit(...args),
    );
  }
  const error = new AttemptAborted("superseded");
  releaseErrors.add(error);
  return error;
}
