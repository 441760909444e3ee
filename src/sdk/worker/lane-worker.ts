// The worker of one concurrency limit, in the application's thread. It joins the connection thread, which talks
// to the mesh, and does so again if that fails.
import { MessageChannel } from "node:worker_threads";
import { applicationTracing, flushSpans } from "../../platform/tracing/application-tracing.js";
import { requireWorkerRuntime } from "../../worker/attempts/runtime.js";
import { SharedCell } from "../../worker/protocol/shared-cell.js";
import type { ConnectionThread } from "./connection-thread.js";
import { knownMembers, rememberMembers } from "../client/known-members.js";
import { HandlerRunner } from "./handler-runner.js";
import type { WrappedHandler } from "./handlers.js";
import { laneKey, type ResolvedOptions } from "./worker-options.js";
import type {
  Capacity,
  FromApplication,
  Lane,
  ThreadLane,
  ThreadSettings,
  ToApplication,
} from "./messages.js";

/** Delay before a failed thread is restarted. */
const RESTART_DELAY_MS = 1_000;
const SIGNALS = ["SIGTERM", "SIGINT"] as const;
/** How long a shutdown waits for aborted handlers to clean up. Their tasks are already returned. */
const CLEANUP_TIMEOUT_MS = 2_000;

/** The lane in one connection thread, and the runner of the attempts that it receives. */
interface MeshLink {
  readonly threadLane: ThreadLane;
  readonly runner: HandlerRunner;
  readonly send: (batch: readonly FromApplication[]) => void;
  readonly exited: Promise<void>;
}

export class LaneWorker {
  readonly #options: ResolvedOptions;
  readonly #handlers: ReadonlyMap<string, WrappedHandler>;
  readonly #thread: ConnectionThread;
  readonly key: string;
  #lane: Lane & Capacity;
  readonly #onSignal = (signal: NodeJS.Signals): void => void this.#stopOnSignal(signal);
  #link: MeshLink | undefined;
  #id: string | undefined;
  #started: Promise<void> | undefined;
  #settleStart: { resolve(): void; reject(error: Error): void } | undefined;
  #stopped: Promise<void> | undefined;
  #restartTimer: NodeJS.Timeout | undefined;

  constructor(
    options: ResolvedOptions,
    handlers: ReadonlyMap<string, WrappedHandler>,
    lane: Lane,
    thread: ConnectionThread,
  ) {
    requireWorkerRuntime();
    this.#options = options;
    this.#handlers = handlers;
    this.#thread = thread;
    this.key = laneKey(lane);
    this.#lane = { ...lane, isPaused: false };
  }

  updateCapacity({
    slots = this.#lane.slots,
    isPaused = this.#lane.isPaused,
  }: {
    readonly [Name in keyof Capacity]?: Capacity[Name] | undefined;
  }): void {
    this.#lane = { ...this.#lane, slots, isPaused };
    // Send this first, so that the leader does not assign the returned tasks here again.
    this.#link?.send([{ kind: "capacity", capacity: { slots, isPaused } }]);
    this.#link?.runner.setCapacity({ slots, isPaused });
  }

  get id(): string | undefined {
    return this.#id;
  }

  start(): Promise<void> {
    this.#started ??= new Promise((resolve, reject) => {
      this.#settleStart = { resolve, reject };
      if (this.#stopped !== undefined) {
        resolve();
        return;
      }
      if (this.#options.stopOnSignals) {
        for (const signal of SIGNALS) process.on(signal, this.#onSignal);
      }
      this.#open();
    });
    return this.#started;
  }

  stop(): Promise<void> {
    this.#stopped ??= this.#stop();
    return this.#stopped;
  }

  #open(): void {
    // Functions cannot be sent to a thread.
    const { middleware, log, ...shared } = this.#options;
    const cell = new SharedCell();
    const members = knownMembers(shared.place.nodes);
    const hasOwnSpans = applicationTracing()?.recordsSpans === true;
    const setting: ThreadSettings = {
      ...shared,
      ...this.#lane,
      members,
      hasOwnSpans,
      cell: cell.buffer,
    };
    const { port1: port, port2 } = new MessageChannel();
    const threadLane = { setting, port: port2 };
    let hasExited = false;
    const send: MeshLink["send"] = (batch) => {
      if (!hasExited) port.postMessage(batch);
    };
    const runner = new HandlerRunner({
      ...this.#lane,
      handlers: this.#handlers,
      middleware,
      cell,
      send,
    });
    const exited = new Promise<void>((resolve) => {
      this.#thread.join(threadLane, (cause) => {
        hasExited = true;
        port.close();
        cell.leaseUntilMs = 0;
        runner.abandon();
        resolve();
        if (this.#stopped === undefined) this.#handleThreadFailure(cause);
      });
    });
    const link = { threadLane, runner, send, exited };
    port.on("message", (batch: readonly ToApplication[]) => {
      for (const message of batch) {
        if (message.kind === "said") log(message.line);
        else this.#handleMessage(link, message);
      }
    });
    this.#link = link;
  }

  #handleMessage(link: MeshLink, message: Exclude<ToApplication, { kind: "said" }>): void {
    switch (message.kind) {
      case "ping":
        link.send([{ kind: "pong" }]);
        link.runner.resume();
        break;
      case "attached":
        this.#id = message.workerId;
        rememberMembers(this.#options.place.nodes, message.nodes);
        this.#settleStart?.resolve();
        break;
      case "refused":
        this.#abort(new Error(`the mesh rejected the worker: ${message.message}`));
        break;
      case "stopped":
        this.#thread.release(link.threadLane);
        break;
      default:
        link.runner.handleCommand(message);
    }
  }

  /** Restarts the thread only if it has worked before; otherwise `start()` could wait forever. */
  #handleThreadFailure(cause: unknown): void {
    if (this.#id === undefined) {
      this.#abort(new Error(`the worker's thread could not start: ${String(cause)}`, { cause }));
      return;
    }
    const message = `the worker's thread exited and is restarting: ${String(cause)}`;
    this.#options.log({ level: "error", message, fields: {} });
    if (this.#stopped === undefined)
      this.#restartTimer = setTimeout(() => this.#open(), RESTART_DELAY_MS);
  }

  #abort(error: Error): void {
    this.#settleStart?.reject(error);
    void this.stop();
    this.#options.log({ level: "error", message: error.message, fields: {} });
  }

  async #stop(): Promise<void> {
    clearTimeout(this.#restartTimer);
    this.#link?.send([{ kind: "stop", graceMs: this.#options.stopGraceMs }]);
    // A step may be about to start, so drain now instead of waiting for the connection thread.
    this.#link?.runner.handleCommand({ kind: "drain" });
    await this.#link?.exited;
    await this.#link?.runner.waitUntilIdle(CLEANUP_TIMEOUT_MS);
    // A signal may terminate the process next.
    await flushSpans();
    for (const signal of SIGNALS) process.off(signal, this.#onSignal);
    this.#settleStart?.resolve();
  }

  async #stopOnSignal(signal: NodeJS.Signals): Promise<void> {
    await this.stop();
    // Re-raise the signal for its default action, now that the worker has stopped.
    if (process.listenerCount(signal) === 0) process.kill(process.pid, signal);
  }
}
