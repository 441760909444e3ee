// Runs the user's handlers for a node, apart from it: whatever they do, the node's own thread goes on.
import { runInNewContext } from "node:vm";
import type { AbortReason, TaskType } from "../attempts/handler.js";
import { startTimeout } from "../attempts/long-timeout.js";
import { OpenQuestions } from "../attempts/mesh-requests.js";
import { type AttemptResult, failureOf } from "../attempts/outcome.js";
import { own } from "../attempts/own-builtins.js";
import type { AroundHandler } from "../attempts/run-handler.js";
import { BatchSender } from "../protocol/batch-sender.js";
import type { Assign, AttemptNumber, FromHost, HostChannel, ToHost } from "../protocol/messages.js";
import { machineMs } from "../attempts/machine-clock.js";
import type { SharedCell } from "../protocol/shared-cell.js";
import { AttemptRunner } from "./attempt-runner.js";
import { Attribution, type RunOwner } from "./attribution.js";

/** Handlers are started for so long before the event loop turns: what was to stop may be among them. */
const START_SLICE_MS = 10;
/** Beyond this number, output of the oldest runs is attributed to the attempt that suspended them. */
const MAX_WOKEN_RUNS = 10_000;
/** Why attempts are given back where the node let the lease run out. */
const NOT_ITS_OWN = "the handler host held no lease";

export interface HandlerHostOptions {
  readonly channel: HostChannel;
  readonly handlers: ReadonlyMap<string, Omit<TaskType, "thread">>;
  readonly cell: SharedCell | undefined;
  /** Ends the thread or the process. */
  readonly exit: () => void;
  /** Asked for at each start: it is there once the user's module is loaded. Default: none. */
  readonly around?: () => AroundHandler | undefined;
}

/** Invariant: each assign is answered by one report, unless it is recalled or the host ends before. */
export class HandlerHost {
  readonly #options: HandlerHostOptions;
  readonly #outbox: BatchSender<FromHost>;
  readonly #attribution: Attribution;
  readonly #lease: HostLease;
  /** In the order of arrival. */
  readonly #waiting = new OwnMap<AttemptNumber, Assign>();
  readonly #runner: AttemptRunner;
  /** The owners of the runs that have woken their task, by task ID. */
  readonly #woken = new OwnMap<string, RunOwner>();
  #scheduled = false;
  #stopping = false;

  constructor(options: HandlerHostOptions) {
    this.#options = options;
    const { channel, cell } = options;
    this.#outbox = new BatchSender((batch) => channel.send(batch));
    this.#runner = new AttemptRunner({
      send: (event) => {
        this.#outbox.add(event);
        // Progress is rare, and may be the only output of a handler that never yields.
        if (event.kind === "progress") this.#outbox.flush();
      },
      nowMs: own.nowMs,
      readNow: () => channel.readNow(),
      running: new OwnMap(),
      questions: new OpenQuestions(new OwnMap()),
    });
    this.#attribution = new Attribution(cell, (number, forMs) => {
      this.#outbox.add({ kind: "blocked", number, forMs });
    });
    this.#lease = new HostLease(
      () => channel.readNow(),
      () => this.#abortAll("lease-lost", NOT_ITS_OWN),
    );
    channel.onBatch((batch) => {
      for (const message of batch) this.#take(message);
    });
  }

  /** Says something of its own, or of the attempt whose code runs. */
  say(message: FromHost): void {
    this.#outbox.add(message);
  }

  /** Whose code runs; 0: nobody's. */
  get current(): AttemptNumber {
    return this.#attribution.current;
  }

  /** Last words, as this ends the host: everything said so far leaves before. */
  fall(how: string, thrown?: { readonly error: unknown }): void {
    const error = thrown === undefined ? undefined : failureOf(thrown.error).error;
    this.#outbox.add({ kind: "fallen", number: this.current, how, error });
    this.#outbox.flush();
  }

  /** Sends what was said. */
  flush(): void {
    this.#outbox.flush();
  }

  /** The node is gone: nothing here is its own any more. */
  orphaned(): void {
    this.#abortAll("lease-lost", NOT_ITS_OWN);
  }

  #take(message: ToHost): void {
    switch (message.kind) {
      case "assign":
        this.#waiting.set(message.number, message);
        this.#schedule();
        break;
      case "cancel":
        if (this.#waiting.delete(message.number)) this.#giveBack(message.number, message.reason);
        this.#abort(message.number, message.reason);
        break;
      case "answer":
      case "drain":
        this.#runner.take(message);
        break;
      case "grant":
        this.#lease.granted(message.untilMs);
        this.#outbox.add({ kind: "acknowledged", sequence: message.sequence });
        break;
      case "ping":
        // A blocking handler that polls its signal reads messages too, so wait for a real turn.
        own.setImmediate(() => {
          this.#outbox.add({ kind: "pong" });
          this.#outbox.flush();
        });
        break;
      case "stop":
        this.#stopping = true;
        this.#abortAll("stopping", "the node is stopping");
        this.#maybeExit();
        break;
    }
  }

  #schedule(): void {
    if (this.#scheduled || this.#waiting.size === 0) return;
    this.#scheduled = true;
    own.setImmediate(() => {
      this.#scheduled = false;
      this.#startWaiting();
      this.#schedule();
    });
  }

  #startWaiting(): void {
    // The node infers from what was not acknowledged what was not started.
    this.#outbox.flush();
    const untilMs = own.elapsedMs() + START_SLICE_MS;
    for (const [number, assign] of this.#waiting) {
      this.#waiting.delete(number);
      if (this.#lease.isHeld) this.#start(assign);
      else this.#giveBack(number, NOT_ITS_OWN);
      // A finished attempt must not time out because the next handler holds up its report.
      if (assign.assignment.timeoutMs > 0 || own.elapsedMs() >= untilMs) return;
    }
  }

  #start(assign: Assign): void {
    const { number, assignment } = assign;
    const taskType = this.#options.handlers.get(assignment.type);
    if (taskType === undefined) {
      this.#giveBack(number, `the handler host has no type ${JSON.stringify(assignment.type)}`);
      return;
    }
    if (this.#options.cell?.claim(number, assignment.startByMs !== undefined) === false) return;
    if (assignment.timeoutMs > 0) {
      this.#outbox.add({ kind: "started", number });
      this.#outbox.flush();
    }
    const order = this.#runner.open(number);
    const { taskId } = assignment;
    const owner = this.#woken.get(taskId) ?? { number };
    owner.number = number;
    const { handler, middleware } = taskType;
    const around = this.#options.around?.();
    const options = { handler, middleware, around, onWake: () => this.#noteWoken(taskId, owner) };
    void this.#ended(
      number,
      this.#attribution.run(owner, () => this.#runner.run(assign, order, options)),
    );
  }

  #noteWoken(taskId: string, owner: RunOwner): void {
    this.#woken.set(taskId, owner);
    for (const oldest of this.#woken.keys()) {
      if (this.#woken.size <= MAX_WOKEN_RUNS) break;
      this.#woken.delete(oldest);
    }
  }

  /** Awaited, as `then` may be the handlers'. */
  async #ended(number: AttemptNumber, running: Promise<AttemptResult>): Promise<void> {
    const result = await running;
    if (!this.#runner.running.delete(number)) return;
    this.#outbox.add({ kind: "report", number, result });
    this.#maybeExit();
  }

  #giveBack(number: AttemptNumber, reason: string): void {
    const result = { kind: "given-back", reason, lost: false } as const;
    this.#outbox.add({ kind: "report", number, result });
  }

  #abortAll(reason: AbortReason, why: string): void {
    for (const number of this.#waiting.keys()) {
      this.#waiting.delete(number);
      this.#giveBack(number, why);
    }
    for (const [number, order] of this.#runner.running) {
      this.#abort(number, reason);
      // On a stop the handlers are waited for. So is one whose result may still count.
      if (this.#stopping || !order.voidsResult) continue;
      this.#runner.running.delete(number);
      this.#giveBack(number, why);
    }
  }

  /** What listens to the signal is the attempt's own code. */
  #abort(number: AttemptNumber, reason: AbortReason): void {
    const order = this.#runner.running.get(number);
    if (order === undefined) return;
    this.#attribution.run({ number }, () => order.give(reason));
  }

  #maybeExit(): void {
    if (!this.#stopping || this.#runner.running.size > 0) return;
    this.#outbox.flush();
    this.#options.exit();
  }
}

// How long a host may take its attempts for its own without hearing from its node: while that stands
// still, or is gone, they are given to others.

/** Turns of the event loop in which a newer grant may arrive that has been waiting to be read. */
const TURNS_TO_READ = 2;

class HostLease {
  readonly #readNow: () => void;
  readonly #onLost: () => void;
  #untilMs = Number.NEGATIVE_INFINITY;
  #stopTimer: (() => void) | undefined;

  /**
   * @param readNow takes what has arrived: a host that was blocked has not read its newest grants
   * @param onLost nothing in the host is its own any more
   */
  constructor(readNow: () => void, onLost: () => void) {
    this.#readNow = readNow;
    this.#onLost = onLost;
  }

  get isHeld(): boolean {
    return machineMs() < this.#untilMs;
  }

  granted(untilMs: number): void {
    this.#untilMs = untilMs;
    this.#stopTimer?.();
    this.#stopTimer = undefined;
    const leftMs = untilMs - machineMs();
    if (leftMs === Number.POSITIVE_INFINITY) return;
    this.#stopTimer = startTimeout(Math.max(0, Math.ceil(leftMs)), () => this.#expire(0));
  }

  #expire(turns: number): void {
    this.#readNow();
    if (this.isHeld) return;
    if (turns < TURNS_TO_READ) own.setImmediate(() => this.#expire(turns + 1));
    else this.#onLost();
  }
}

// The Map of a realm of its own, which no handler reaches: what they do to `Map.prototype` changes nothing of the
// books that their host keeps, nor of how it goes through them.

export const OwnMap = runInNewContext("Map") as MapConstructor;
