// A node's threads for CPU-bound handlers. They start on demand, exit when idle, and are terminated if a
// handler ignores an abort.
import { once } from "node:events";
import {
  type HandlerPlace,
  type PlacedAttempt,
  PlaceEvents,
} from "../attempts/executor/handler-place.js";
import { type AttemptResult, failureOf } from "../attempts/outcome.js";
import { PoolThread, type PoolThreadOptions } from "./pool-thread.js";

export interface ThreadPoolOptions extends PoolThreadOptions {
  /** The maximum number of handlers running in threads at once. */
  readonly maxThreads: number;
}

/** Invariant: at most `maxThreads` threads are busy, and a thread runs one attempt at a time. */
export class ThreadPool implements HandlerPlace {
  readonly events = new PlaceEvents();
  readonly rejection = undefined;
  readonly #options: ThreadPoolOptions;
  /** The threads that have the newest code. The others exit after their attempt. */
  readonly #currentThreads = new Set<PoolThread>();
  readonly #busyThreads = new Set<PoolThread>();

  constructor(options: ThreadPoolOptions) {
    this.#options = options;
  }

  get hasFreeSlot(): boolean {
    return this.#busyThreads.size < this.#options.maxThreads;
  }

  drain(): void {
    for (const thread of this.#busyThreads) thread.drain();
  }

  /** Never rejects. The thread stays busy until the handler has returned, or the thread has exited. */
  async run(attempt: PlacedAttempt): Promise<AttemptResult> {
    let thread: PoolThread;
    try {
      thread = this.#idleThread() ?? this.#startThread();
    } catch (error) {
      return { kind: "failure", failure: failureOf(error) };
    }
    this.#busyThreads.add(thread);
    const result = await thread.run(attempt);
    this.#busyThreads.delete(thread);
    if (!this.#currentThreads.has(thread)) void thread.terminate();
    this.events.emit("changed");
    return result;
  }

  /** Attempts that start from now on load the user's module again; the others keep their code. */
  reload(): void {
    for (const thread of this.#currentThreads)
      if (!this.#busyThreads.has(thread)) void thread.terminate();
    this.#currentThreads.clear();
    this.events.emit("changed");
  }

  /** Waits for the handlers, which must all have been aborted, and terminates the threads. */
  async close(): Promise<void> {
    while (this.#busyThreads.size > 0) await once(this.events, "changed");
    await Promise.all(Array.from(this.#currentThreads, (thread) => thread.terminate()));
  }

  #idleThread(): PoolThread | undefined {
    for (const thread of this.#currentThreads) if (!this.#busyThreads.has(thread)) return thread;
    return undefined;
  }

  #startThread(): PoolThread {
    const thread: PoolThread = new PoolThread(this.#options, () =>
      this.#currentThreads.delete(thread),
    );
    thread.events.on("lateFact", (fact) => this.events.emit("lateFact", fact));
    this.#currentThreads.add(thread);
    return thread;
  }
}
