// One thread of the pool, as the node sees it: runs an attempt there, and explains an exit of the thread.
import type { TaskFailure } from "../../gen/mesh/v1/worker_service.js";
import type { TracingSubject } from "../../platform/tracing/tracing.js";
import { type PlacedAttempt, PlaceEvents } from "../attempts/executor/handler-place.js";
import { startTimeout } from "../attempts/builtins.js";
import {
  type AttemptResult,
  describeThrown,
  failure,
  failureOf,
  handedBack,
} from "../attempts/outcome.js";
import { HostedAttempts } from "../protocol/hosted-attempts.js";
import type {
  AttemptEvent,
  CrashReport,
  FromHost,
  PoolThreadSettings,
} from "../protocol/messages.js";
import { SharedCell } from "../protocol/shared-cell.js";
import { type HostCarrier, type HostExit, openThread } from "../supervision/carrier.js";

/** The compiled entry point, because threads cannot load TypeScript. */
const THREAD_FILE = new URL("../../../dist/worker/threads/thread.js", import.meta.url);
const IDLE_TIMEOUT_MS = 30_000;

export interface PoolThreadOptions {
  /** How long an aborted handler may run before its thread is terminated. */
  readonly abortGraceMs: number;
  /** Heap limit of each thread; `--max-old-space-size` of the process overrides it. */
  readonly heapMb: number;
  /** The user's module, which each thread loads for itself. */
  readonly userModule: string | undefined;
  /** The service that the handlers' spans belong to. Default: the node does not trace. */
  readonly tracing?: TracingSubject | undefined;
}

export class PoolThread {
  readonly events = new PlaceEvents();
  readonly #onRetired: () => void;
  readonly #carrier: HostCarrier;
  readonly #attempts: HostedAttempts;
  readonly #exited: Promise<void>;
  /** Cancels the idle timeout, or the grace period of an aborted handler. */
  #stopTimer: (() => void) | undefined;
  #isRetired = false;
  #hasStarted = false;
  /** Set if code that another attempt left behind is terminating the thread. */
  #crashReport: CrashReport | undefined;

  /** @param onRetired called when the thread stops accepting attempts, possibly more than once */
  constructor(options: PoolThreadOptions, onRetired: () => void) {
    const { userModule, tracing, heapMb, abortGraceMs } = options;
    const cell = new SharedCell();
    const settings: PoolThreadSettings = { userModule, tracing, cell: cell.buffer };
    this.#onRetired = onRetired;
    this.#carrier = openThread(THREAD_FILE, heapMb, settings, (batch) =>
      batch.forEach((message) => this.#handle(message)),
    );
    this.#exited = this.#carrier.exited.then((exit) => {
      this.#retire();
      this.#attempts.hostExited(() => this.#resultOf(exit));
    });
    this.#attempts = new HostedAttempts(
      (command) => {
        this.#carrier.send([command]);
        if (command.kind === "cancel") this.#terminateAfter(abortGraceMs);
      },
      this.events,
      cell,
    );
  }

  async run(attempt: PlacedAttempt): Promise<AttemptResult> {
    this.#stopTimer?.();
    this.#hasStarted = false;
    const result = await this.#attempts.run(attempt);
    this.#stopTimer?.();
    if (!this.#isRetired) this.#terminateAfter(IDLE_TIMEOUT_MS);
    return result;
  }

  drain(): void {
    this.#attempts.drain();
  }

  /** Resolves when the thread has exited. */
  terminate(): Promise<void> {
    this.#retire();
    this.#carrier.terminate();
    return this.#exited;
  }

  #terminateAfter(ms: number): void {
    this.#stopTimer = startTimeout(ms, () => void this.terminate());
  }

  #retire(): void {
    this.#isRetired = true;
    this.#stopTimer?.();
    this.#onRetired();
  }

  #handle(message: FromHost): void {
    // The attempt's timeout has been running since it was given to the pool.
    if (message.kind === "started") this.#hasStarted = true;
    else if (message.kind === "crashed") this.#crashReport ??= message;
    else this.#attempts.handle(message as AttemptEvent);
  }

  #resultOf(exit: HostExit): AttemptResult {
    if (this.#crashReport !== undefined) return handedBack(this.#crashReport.cause);
    if (this.#hasStarted || exit.kind !== "failed")
      return { kind: "failure", failure: failureOfExit(exit) };
    const reason = `a thread exited before the handler was called: ${describeThrown(exit.error)}`;
    return { kind: "handed-back", reason, lost: true };
  }
}

/** The exit of a thread fails one attempt, which may be retried. */
function failureOfExit(exit: HostExit): TaskFailure {
  switch (exit.kind) {
    case "out-of-memory":
      return failure(
        "ThreadEnded",
        "the handler's thread ran out of memory: see nodes.heapMb",
        true,
      );
    case "exited": {
      const message = `the handler terminated its thread: worker exited with code: ${exit.code}`;
      return failure("ThreadEnded", message, true);
    }
    case "failed":
      return failureOf(exit.error);
  }
}
