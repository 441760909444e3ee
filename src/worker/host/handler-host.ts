// Runs the user's handlers for a node in a separate thread or process, so that they cannot block the node.
import { runInNewContext } from "node:vm";
import type { AbortReason, TaskType } from "../attempts/handler.js";
import { startTimeout, builtins, machineMs } from "../attempts/builtins.js";
import { failureOf } from "../attempts/outcome.js";
import type { AroundHandler } from "../attempts/run-handler.js";
import { BatchSender } from "../protocol/batch-sender.js";
import type { Assign, AttemptNumber, FromHost, HostChannel, ToHost } from "../protocol/messages.js";
import type { SharedCell } from "../protocol/shared-cell.js";
import { AttemptRunner } from "./attempt-runner.js";
import { Attribution } from "./attribution.js";

/** After starting handlers for this long, the host reads its messages: some may cancel waiting attempts. */
const START_SLICE_MS = 10;
/** Turns of the event loop to wait for a grant that has arrived but has not been read. */
const GRANT_READ_TURNS = 2;
/** Why attempts are handed back when the lease has expired. */
const NO_LEASE_REASON = "the handler host held no lease";

export interface HandlerHostOptions {
  readonly channel: HostChannel;
  readonly handlers: ReadonlyMap<string, Omit<TaskType, "thread">>;
  readonly cell: SharedCell | undefined;
  /** Exits the thread or the process. */
  readonly exit: () => void;
  /** Called at each start, because tracing is loaded after the user's module. Default: the node does not trace. */
  readonly around?: (() => AroundHandler | undefined) | undefined;
}

export class HandlerHost {
  readonly #options: HandlerHostOptions;
  readonly #outbox: BatchSender<FromHost>;
  readonly #attribution: Attribution;
  readonly #runner: AttemptRunner;
  /** If the node stalls or exits, the leader reassigns the attempts after this time. */
  #leaseUntilMs = Number.NEGATIVE_INFINITY;
  #stopLeaseTimer: (() => void) | undefined;
  #isScheduled = false;
  #isStopping = false;

  constructor(options: HandlerHostOptions) {
    this.#options = options;
    const { channel, cell } = options;
    this.#outbox = new BatchSender((batch) => channel.send(batch));
    this.#runner = new AttemptRunner({
      outbox: {
        add: (event) => {
          this.#outbox.add(event);
          // Progress is rare, and may be the only output of a handler that never yields.
          if (event.kind === "progress") this.flush();
        },
        flush: () => this.flush(),
      },
      createMap: () => new IsolatedMap(),
      cell,
      isTracedByNode: options.around !== undefined,
      readNow: () => channel.readNow(),
      onFinished: () => this.#maybeExit(),
    });
    this.#attribution = new Attribution(cell, (number, durationMs) => {
      this.#outbox.add({ kind: "blocked", number, forMs: durationMs });
    });
    channel.onBatch = (batch) => {
      for (const message of batch) this.#handle(message);
    };
  }

  /** Sends a message with the next batch. */
  send(message: FromHost): void {
    this.#outbox.add(message);
  }

  /** The attempt whose code is executing, or 0. */
  get current(): AttemptNumber {
    return this.#attribution.current;
  }

  /** Reports why the host is about to exit, after all pending messages. */
  reportCrash(cause: string, thrown?: { readonly error: unknown }): void {
    const error = thrown === undefined ? undefined : failureOf(thrown.error).error;
    this.#outbox.add({ kind: "crashed", number: this.current, cause, error });
    this.#outbox.flush();
  }

  flush(): void {
    this.#outbox.flush();
  }

  /** The node has exited, so the host no longer owns its attempts. */
  onParentExit(): void {
    this.#abortAll("lease-lost", NO_LEASE_REASON);
  }

  #handle(message: ToHost): void {
    switch (message.kind) {
      case "cancel":
        // The signal's listeners are the attempt's own code.
        this.#attribution.run(message.number, () => this.#runner.handle(message));
        break;
      case "grant":
        this.#extendLease(message.untilMs);
        this.#outbox.add({ kind: "acknowledged", sequence: message.sequence });
        break;
      case "ping":
        // A blocking handler that polls its signal reads messages too, so wait for a turn of the event loop.
        builtins.setImmediate(() => {
          this.#outbox.add({ kind: "pong" });
          this.#outbox.flush();
        });
        break;
      case "stop":
        this.#isStopping = true;
        this.#abortAll("stopping", "the node is stopping");
        this.#maybeExit();
        break;
      default:
        this.#runner.handle(message);
        this.#schedule();
    }
  }

  #extendLease(untilMs: number): void {
    this.#leaseUntilMs = untilMs;
    this.#stopLeaseTimer?.();
    if (untilMs === Number.POSITIVE_INFINITY) return;
    const remainingMs = Math.max(0, Math.ceil(untilMs - machineMs()));
    this.#stopLeaseTimer = startTimeout(remainingMs, () => this.#expireLease(0));
  }

  #expireLease(turns: number): void {
    // A host that was blocked has not seen its newest grants.
    this.#options.channel.readNow();
    if (machineMs() < this.#leaseUntilMs) return;
    if (turns < GRANT_READ_TURNS) builtins.setImmediate(() => this.#expireLease(turns + 1));
    else this.#abortAll("lease-lost", NO_LEASE_REASON);
  }

  #schedule(): void {
    if (this.#isScheduled || this.#runner.waiting.size === 0 || !this.#runner.mayStart) return;
    this.#isScheduled = true;
    builtins.setImmediate(() => {
      this.#isScheduled = false;
      this.#startWaiting();
      this.#schedule();
    });
  }

  #startWaiting(): void {
    // The node assumes that attempts sent after an unacknowledged grant have not started.
    this.#outbox.flush();
    const untilMs = builtins.elapsedMs() + START_SLICE_MS;
    for (const [number, assign] of this.#runner.waiting) {
      if (!this.#runner.mayStart) return;
      if (machineMs() < this.#leaseUntilMs) this.#start(assign);
      else this.#runner.handBack(number, NO_LEASE_REASON);
      // A finished attempt must not time out because the next handler delays its report.
      if (assign.assignment.timeoutMs > 0 || builtins.elapsedMs() >= untilMs) return;
    }
  }

  #start(assign: Assign): void {
    const { number, assignment } = assign;
    const taskType = this.#options.handlers.get(assignment.type);
    if (taskType === undefined) {
      this.#runner.handBack(
        number,
        `the handler host has no type ${JSON.stringify(assignment.type)}`,
      );
      return;
    }
    this.#runner.start(assign, (run) => {
      const { handler, middleware } = taskType;
      const around = this.#options.around?.();
      return this.#attribution.run(number, () => run({ handler, middleware, around }));
    });
  }

  #abortAll(reason: AbortReason, description: string): void {
    this.#runner.handBackWaiting(description);
    for (const [number, stopOrder] of this.#runner.running) {
      this.#handle({ kind: "cancel", number, reason });
      // While stopping, the host waits for the handlers. It also waits after a lost lease if the result may
      // still count.
      if (!this.#isStopping && stopOrder.voidsResult) this.#runner.handBack(number, description);
    }
  }

  #maybeExit(): void {
    if (!this.#isStopping || this.#runner.running.size > 0) return;
    this.#outbox.flush();
    this.#options.exit();
  }
}

/** The `Map` of a separate realm, so that a handler that modifies `Map.prototype` cannot affect the host. */
export const IsolatedMap = runInNewContext("Map") as MapConstructor;
