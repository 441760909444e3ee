// Finds the scope of the calling code. Before Node.js 24, an AsyncLocalStorage slows down every promise of its thread,
// so tracking stops if handlers make no writes, and resumes when the mesh rejects one.
import { AsyncLocalStorage } from "node:async_hooks";
import type { WriterScope } from "./writer-scope.js";

const MAX_ATTEMPTS_WITHOUT_WRITE = 1_000;

/** A node of a linked list, because handlers may modify `Set`. */
interface RunningAttempt {
  readonly scope: WriterScope;
  readonly period: number | undefined;
  older: RunningAttempt | undefined;
  newer?: RunningAttempt | undefined;
}

class WriterTracker {
  /** Identifies the current period of tracking. Undefined while tracking is stopped. */
  period: number | undefined = 0;
  readonly #storage = new AsyncLocalStorage<WriterScope>();
  readonly #outside = outsideScope(
    () => this.#untracked(),
    () => this.resume(),
  );
  #lastPeriod = 0;
  #attemptsWithoutWrite = 0;
  #newest: RunningAttempt | undefined;

  /** The scope for a write of the calling code. Undefined if it certainly has no attempt. */
  scopeOfWrite(): WriterScope | undefined {
    const scope = this.#storage.getStore();
    if (scope === undefined) return this.#newest && this.#outside;
    this.#attemptsWithoutWrite = 0;
    return scope;
  }

  run<T>(scope: WriterScope, code: () => T): T {
    return this.period === undefined ? code() : this.#storage.run(scope, code);
  }

  /** Like `run`, for the rest of the caller's code. */
  enter(scope: WriterScope): void {
    if (this.period !== undefined) this.#storage.enterWith(scope);
  }

  isIn(scope: WriterScope): boolean {
    return this.#storage.getStore() === scope;
  }

  resume(): void {
    this.#attemptsWithoutWrite = 0;
    this.period ??= this.#lastPeriod += 1;
    // This enables the storage. A scope would leak if it were entered in a promise from before then.
    this.#storage.run(this.#outside, () => undefined);
  }

  /**
   * Registers an attempt until the returned function is called, which must happen once.
   * @param period in which its code entered a scope
   */
  add(scope: WriterScope, period: number | undefined): () => void {
    if ((this.#attemptsWithoutWrite += 1) === MAX_ATTEMPTS_WITHOUT_WRITE) {
      this.period = undefined;
      this.#storage.disable();
    }
    const attempt: RunningAttempt = { scope, period, older: this.#newest, newer: undefined };
    if (this.#newest !== undefined) this.#newest.newer = attempt;
    this.#newest = attempt;
    return () => {
      const { older, newer } = attempt;
      if (older !== undefined) older.newer = newer;
      if (newer === undefined) this.#newest = older;
      else newer.older = older;
      attempt.older = attempt.newer = undefined;
    };
  }

  /** The attempts that have run without tracking, newest first. They matter only once it has resumed. */
  #untracked(): WriterScope[] {
    const scopes: WriterScope[] = [];
    if (this.period === undefined || this.period === 0) return scopes;
    for (let attempt = this.#newest; attempt !== undefined; attempt = attempt.older)
      if (attempt.period !== this.period) scopes.push(attempt.scope);
    return scopes;
  }
}

/** Code without a scope may belong to any untracked attempt, so it is a producer only once those have finished. */
function outsideScope(untracked: () => WriterScope[], resume: () => void): WriterScope {
  return {
    get writer() {
      return untracked().findLast(({ writer }) => writer !== undefined)?.writer;
    },
    waitForMemory: () => Promise.allSettled(untracked().map((scope) => scope.waitForMemory())),
    onRejected: resume,
  };
}

const SHARED = Symbol.for("taskmesh.writerTracker");
const globals = globalThis as { [SHARED]?: WriterTracker };
/** A handler and the client that it imports can come from different copies of the package. */
export const writerTracker = (globals[SHARED] ??= new WriterTracker());
