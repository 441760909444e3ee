// Finds the scope of the calling code, in its async context.
// Code can lose its context, as in a batcher's timer. Its writes then name an attempt that counts as untracked.
import { AsyncLocalStorage } from "node:async_hooks";
import { performance } from "node:perf_hooks";
import type { Writer } from "../../gen/mesh/v1/writer.js";

/** For how long new attempts of a type count as untracked, after one of them has written outside its context. */
const UNTRACKED_MS = 60_000;
/** Matches the mesh's rejection of a producer. BullMQ passes only the text of an error to its backend. */
const REJECTION = /Redis (?:has reached|is close to) its maxmemory/;

/** The attempt on whose behalf some code runs. */
export interface WriterScope {
  /** Undefined if no attempt is running. */
  readonly writer: Writer | undefined;
  /** Resolves when a write may be sent again. Rejects if the attempt has ended instead. */
  waitForMemory(): Promise<unknown>;
  /** Called if the mesh has taken a write for a producer's. It is sent again if `writer` has changed. */
  onRejected?(): void | Promise<void>;
}

/** A node of a linked list, because handlers may modify `Set`. */
interface RunningAttempt {
  readonly scope: WriterScope;
  readonly type: string;
  /** Whether its code may write outside its scope. */
  isUntracked: boolean;
  older: RunningAttempt | undefined;
  newer?: RunningAttempt | undefined;
}

class WriterTracker {
  /** Set if the thread only runs tasks, so that all its writes belong to attempts. */
  isDedicated = false;
  /** Counts the overloaded writes that were reported to their callers. */
  rejections = 0;
  readonly #storage = new AsyncLocalStorage<WriterScope>();
  readonly #outside = outsideScope(
    () => this.#untracked(),
    () => void (this.#hasOnlyUntracked = this.isDedicated),
  );
  /** A dedicated thread does not search for an attempt until Redis has been full. */
  #hasOnlyUntracked = false;
  #untrackedTypes: Record<string, true> | undefined;
  #untrackedUntilMs = 0;
  #hasLostContext = false;
  #newest: RunningAttempt | undefined;

  /** The scope for a write of the calling code. Undefined if it certainly has no attempt. */
  scopeOfWrite(): WriterScope | undefined {
    const scope = this.#storage.getStore();
    if (scope === undefined) return this.#newest && this.#outside;
    // A timer keeps the context of the attempt that started it, and may serve later ones.
    const isStale = (this.isDedicated || this.#hasLostContext) && scope.writer === undefined;
    return isStale && this.#newest !== undefined ? this.#outside : scope;
  }

  run<T>(scope: WriterScope, code: () => T): T {
    return this.#storage.run(scope, code);
  }

  /** Like `run`, for the rest of the caller's code. */
  enter(scope: WriterScope): void {
    this.#storage.enterWith(scope);
  }

  /** Registers an attempt until the returned function is called, which must happen once. */
  add(scope: WriterScope, type: string): () => void {
    const attempt: RunningAttempt = {
      scope,
      type,
      isUntracked: false,
      older: this.#newest,
      newer: undefined,
    };
    if (this.#untrackedTypes !== undefined) {
      if (performance.now() > this.#untrackedUntilMs) this.#untrackedTypes = undefined;
      else if (this.#untrackedTypes[type]) attempt.isUntracked = true;
    }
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

  /**
   * Returns whether an attempt has failed because its write was taken for a producer's, in which case the caller must
   * hand it back. The attempts of its type then count as untracked, so that the backlog drains.
   * @param rejectionsBefore `rejections` when the attempt started. An error that only quotes a rejection is a failure.
   */
  excuses(type: string, rejectionsBefore: number, errorText: () => string): boolean {
    if (this.rejections === rejectionsBefore || !REJECTION.test(errorText())) return false;
    this.#hasLostContext = true;
    (this.#untrackedTypes ??= Object.create(null) as Record<string, true>)[type] = true;
    this.#untrackedUntilMs = performance.now() + UNTRACKED_MS;
    for (let attempt = this.#newest; attempt !== undefined; attempt = attempt.older)
      if (attempt.type === type) attempt.isUntracked = true;
    return true;
  }

  /** The attempts whose code may lack their scope, newest first. */
  #untracked(): WriterScope[] {
    const scopes: WriterScope[] = [];
    if (!this.#hasLostContext && !this.#hasOnlyUntracked) return scopes;
    for (let attempt = this.#newest; attempt !== undefined; attempt = attempt.older)
      if (this.#hasOnlyUntracked || attempt.isUntracked) scopes.push(attempt.scope);
    return scopes;
  }
}

/** Code without a scope may belong to any untracked attempt, so it is a producer only once those have finished. */
function outsideScope(untracked: () => WriterScope[], onRejected: () => void): WriterScope {
  return {
    get writer() {
      return untracked().findLast(({ writer }) => writer !== undefined)?.writer;
    },
    waitForMemory: () => Promise.allSettled(untracked().map((scope) => scope.waitForMemory())),
    onRejected,
  };
}

/** Raise the number when the interface of the tracker changes. */
const SHARED = Symbol.for("taskmesh.writerTracker.2");
const globals = globalThis as { [SHARED]?: WriterTracker };
/** A handler and the client that it imports can come from different copies of the package. */
export const writerTracker = (globals[SHARED] ??= new WriterTracker());
