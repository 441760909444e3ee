// The threads of a node for handlers that keep the processor busy: started when first needed, ended
// when idle, and replaced where a handler does not stop when it is told to.
import type { Piscina } from "piscina";
import type { TaskFailure } from "../../gen/mesh/v1/worker_service.js";
import type { TracingSubject } from "../../platform/tracing/tracing.js";
import type { TaskAssignment } from "../attempts/attempt.js";
import type { AttemptListener } from "../attempts/attempt-context.js";
import type { HandlerPlace } from "../attempts/handler-place.js";
import { type AttemptResult, failure, failureOf } from "../attempts/outcome.js";
import type { StopOrder } from "../attempts/stop-order.js";
import { ThreadRun } from "./thread-run.js";

/** What a thread runs: compiled, as threads load no TypeScript. */
const THREAD_FILE = new URL("../../../dist/worker/threads/thread.js", import.meta.url);
const IDLE_MS = 30_000;

export interface ThreadPoolOptions {
  /** Handlers in threads at a time. */
  readonly maxThreads: number;
  /** How long a handler that was told to stop may take before its thread is ended. */
  readonly abortGraceMs: number;
  /** Bound of the heap of each thread; `--max-old-space-size` of the process wins over it. */
  readonly heapMb: number;
  /** The user's module, which each thread loads for itself. */
  readonly userModule: string | undefined;
  /** Whose spans the handlers' are. Default: the node does not trace. */
  readonly tracing?: TracingSubject | undefined;
}

/** Invariant: poolOf.size <= maxThreads, so that no attempt waits within a pool. */
export class ThreadPool implements HandlerPlace {
  readonly #options: ThreadPoolOptions;
  /** That of the newest code; earlier ones end with the attempts in them. */
  #pool: Promise<Piscina> | undefined;
  readonly #poolOf = new Map<ThreadRun, Promise<Piscina>>();
  readonly #onFree = new Set<() => void>();
  readonly refusal = undefined;

  constructor(options: ThreadPoolOptions) {
    this.#options = options;
  }

  /** Whether another attempt may start. */
  get hasFree(): boolean {
    return this.#poolOf.size < this.#options.maxThreads;
  }

  /** Calls `listener` whenever a thread has become free. */
  onChange(listener: () => void): void {
    this.#onFree.add(listener);
  }

  /**
   * Runs an attempt; never rejects. Its thread stays taken until the handler has ended, or was ended
   * for not stopping.
   */
  async run(
    assignment: TaskAssignment,
    maxResultBytes: number,
    order: StopOrder,
    listener: AttemptListener,
  ): Promise<AttemptResult> {
    const { userModule, abortGraceMs, tracing } = this.#options;
    const work = { assignment, maxResultBytes, userModule, tracing };
    const run = new ThreadRun({ work, order, listener, abortGraceMs });
    const pool = (this.#pool ??= this.#open());
    this.#poolOf.set(run, pool);
    try {
      return await run.in(await pool);
    } catch (error) {
      return { kind: "failure", failure: failureOfThread(error) };
    } finally {
      this.#poolOf.delete(run);
      this.#endIfLeft(pool);
      for (const free of this.#onFree) free();
    }
  }

  /** Attempts that start from now on load the user's module anew; the others go on with what they have. */
  renew(): void {
    const before = this.#pool;
    this.#pool = undefined;
    if (before !== undefined) this.#endIfLeft(before);
  }

  /** Waits for handlers, which must all have been told to stop, and ends the threads. */
  async close(): Promise<void> {
    while (this.#poolOf.size > 0) {
      await new Promise<void>((resolve) => {
        this.#onFree.add(resolve);
      });
    }
    await (await this.#pool)?.destroy();
  }

  /** Ends the threads of earlier code once nothing runs in them. */
  #endIfLeft(pool: Promise<Piscina>): void {
    if (pool === this.#pool || [...this.#poolOf.values()].includes(pool)) return;
    // One that could not be opened has failed its attempts.
    pool.then((open) => open.destroy()).catch(() => undefined);
  }

  /** Loads the package only now: a node without such tasks never pays for it. */
  async #open(): Promise<Piscina> {
    const { Piscina } = await import("piscina");
    const pool = new Piscina({
      filename: THREAD_FILE.href,
      minThreads: 0,
      maxThreads: this.#options.maxThreads,
      idleTimeout: IDLE_MS,
      // A thread that blocks while it waits for work would hold up what an earlier handler left.
      atomics: "disabled",
      recordTiming: false,
      resourceLimits: { maxOldGenerationSizeMb: this.#options.heapMb },
    });
    pool.on("error", (error: Error) => {
      for (const run of this.#poolOf.keys()) run.threadFailed(error);
    });
    return pool;
  }
}

/** Whatever ended a thread ended one attempt, which may be tried again. */
function failureOfThread(error: unknown): TaskFailure {
  if (!(error instanceof Error)) return failureOf(error);
  if (Reflect.get(error, "code") === "ERR_WORKER_OUT_OF_MEMORY") {
    return failure("ThreadEnded", "the handler's thread ran out of memory: see nodes.heapMb", true);
  }
  if (error.message.startsWith("worker exited")) {
    return failure("ThreadEnded", `the handler terminated its thread: ${error.message}`, true);
  }
  return failureOf(error);
}
