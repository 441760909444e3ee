// The threads of a node for handlers that keep the processor busy: started when first needed, ended
// when idle, and replaced where a handler does not stop when it is told to.
import { MessageChannel, receiveMessageOnPort } from "node:worker_threads";
import type { Piscina } from "piscina";
import type { TaskFailure } from "../../gen/mesh/v1/worker_service.js";
import type { TracingSubject } from "../../platform/tracing/tracing.js";
import type { AttemptListener } from "../attempts/attempt-context.js";
import type { TaskAssignment } from "../attempts/attempt.js";
import type { HandlerPlace } from "../attempts/handler-place.js";
import type { AbortReason } from "../attempts/handler.js";
import { startTimeout } from "../attempts/long-timeout.js";
import { type AttemptResult, failure, failureOf, describeThrown } from "../attempts/outcome.js";
import type { StopOrder } from "../attempts/stop-order.js";
import type { ThreadJob, ThreadMessage, ToThread } from "./thread-job.js";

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

// One attempt in a thread, as the node sees it: hears what the handler says, tells it to stop, and
// ends its thread where it does not.

export interface ThreadRunOptions {
  readonly work: Omit<ThreadJob, "port">;
  readonly order: StopOrder;
  readonly listener: AttemptListener;
  /** How long a handler that was told to stop may take before its thread is ended. */
  readonly abortGraceMs: number;
}

class ThreadRun {
  readonly #options: ThreadRunOptions;
  readonly #channel = new MessageChannel();
  /** Ends the thread, or gives it up where there is none yet. */
  readonly #end = new AbortController();
  #stopTimer: (() => void) | undefined;
  #started = false;
  #closed = false;
  #threadError: Error | undefined;
  #endedByAnother: string | undefined;

  constructor(options: ThreadRunOptions) {
    this.#options = options;
    this.#channel.port1.on("message", (message: ThreadMessage) => this.#hear(message));
    options.order.onGiven((reason) => this.#tellToStop(reason));
  }

  /** Resolves with the outcome; rejects with what ended the thread. */
  async in(pool: Piscina): Promise<AttemptResult> {
    const { port2: port } = this.#channel;
    const job: ThreadJob = { ...this.#options.work, port };
    try {
      const options = { transferList: [port], signal: this.#end.signal };
      return (await pool.run(job, options)) as AttemptResult;
    } catch (error) {
      this.#close();
      const reason = this.#endedByAnother;
      if (reason !== undefined) return { kind: "given-back", reason, lost: false };
      if (this.#threadError === undefined) throw error;
      const what = `a thread exited before the handler was called: ${describeThrown(this.#threadError)}`;
      return { kind: "given-back", reason: what, lost: true };
    } finally {
      this.#close();
    }
  }

  /** A thread has failed that ran nothing: the one that this waits for may be that. */
  threadFailed(error: Error): void {
    if (this.#started) return;
    this.#threadError = error;
    this.#end.abort();
  }

  #tellToStop(reason: AbortReason): void {
    if (this.#closed) return;
    this.#say({ kind: "stop", reason });
    this.#stopTimer = startTimeout(this.#options.abortGraceMs, () => this.#end.abort());
  }

  #say(message: ToThread): void {
    this.#channel.port1.postMessage(message);
  }

  #hear(message: ThreadMessage): void {
    switch (message.kind) {
      case "started":
        this.#started = true;
        break;
      case "progress":
        this.#options.listener.progress(message.percent);
        break;
      case "line":
        this.#options.listener.line(message.line);
        break;
      case "ask": {
        const { question, request } = message;
        void this.#options.listener.ask(request).then((answer) => {
          if (!this.#closed) this.#say({ kind: "answer", question, answer });
        });
        break;
      }
      case "ended-by-another":
        this.#endedByAnother = message.why;
        break;
    }
  }

  #close(): void {
    if (this.#closed) return;
    this.#closed = true;
    this.#stopTimer?.();
    // What the handler said last is here already: it was sent before the outcome.
    const { port1 } = this.#channel;
    for (let last = receive(); last !== undefined; last = receive()) this.#hear(last.message);
    port1.close();

    function receive(): { readonly message: ThreadMessage } | undefined {
      return receiveMessageOnPort(port1);
    }
  }
}
