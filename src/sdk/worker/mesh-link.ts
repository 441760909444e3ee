// The application's handle on the connection thread, which talks to the mesh.
import { createRequire } from "node:module";
import { MessageChannel, type MessagePort, Worker as Thread } from "node:worker_threads";
import type { TaskHandler } from "../../worker/attempts/handler.js";
import type { SuspendedRun } from "../../worker/attempts/executor/handler-place.js";
import { SharedCell } from "../../worker/protocol/shared-cell.js";
import { HandlerRunner } from "./handler-runner.js";
import type { Lane, ResolvedOptions } from "./worker-options.js";
import {
  type Capacity,
  LeaseCell,
  type FromApplication,
  type ThreadSettings,
  type ToApplication,
} from "./messages.js";

/** How long a shutdown waits for aborted handlers to clean up. Their tasks are already returned. */
const CLEANUP_TIMEOUT_MS = 2_000;

/**
 * The thread starts from source text, because a bundled application has no file to start it from.
 * Modules are compiled on first use: most workers never need the Redis or HTTP clients.
 */
const THREAD_LOADER = `
const { dirname, join } = require("node:path").posix;
const { compileFunction } = require("node:vm");
const { modules } = require("node:worker_threads").workerData;
const loaded = new Map();
function load(file) {
  if (!loaded.has(file)) {
    const module = { exports: {} };
    loaded.set(file, module);
    const requireFrom = (id) => (id.startsWith(".") ? load(join(dirname(file), id)) : require(id));
    const options = { filename: "taskmesh:" + file };
    const run = compileFunction(modules[file], ["module", "exports", "require"], options);
    run(module, module.exports, requireFrom);
  }
  return loaded.get(file).exports;
}
load("worker/thread/thread.cjs");
`;

/** Source text by file name. rolldown.sdk.config.ts generates it and makes this a static `require`. */
function threadModules(): unknown {
  return createRequire(import.meta.url)("../../../dist/sdk/worker/thread-modules.cjs");
}

export interface MeshLinkListener {
  /** The leader has registered the worker under this ID. */
  readonly onAttached: (workerId: string) => void;
  /** The mesh rejected the worker. */
  readonly onRejected: (message: string) => void;
  /** The thread exited unexpectedly. Running attempts have been aborted. */
  readonly onFailed: (error: unknown) => void;
  /** A suspended run that this link started needs to be woken, but the thread has exited. */
  readonly onWakeAfterExit: (run: SuspendedRun) => void;
}

export class MeshLink {
  readonly #options: ResolvedOptions;
  readonly #listener: MeshLinkListener;
  readonly #lease = new LeaseCell();
  readonly #thread: Thread;
  readonly #port: MessagePort;
  readonly #runner: HandlerRunner;
  readonly #exitPromise: Promise<void>;
  #resolveExit: () => void = () => undefined;
  #stopping = false;
  #hasExited = false;

  constructor(
    options: ResolvedOptions,
    handlers: ReadonlyMap<string, TaskHandler>,
    lane: Lane & Capacity,
    listener: MeshLinkListener,
  ) {
    this.#options = options;
    this.#listener = listener;
    const { place, proofs, name, labels, leaseMs, fastTakeover, prefetch } = options;
    const lease = this.#lease.buffer;
    const cell = new SharedCell();
    const setting: ThreadSettings = {
      place,
      proofs,
      name,
      labels,
      leaseMs,
      fastTakeover,
      prefetch,
      ...lane,
      cell: cell.buffer,
      lease,
    };
    const { port1, port2 } = new MessageChannel();
    this.#port = port1;
    this.#thread = new Thread(THREAD_LOADER, {
      eval: true,
      workerData: { modules: threadModules(), setting, port: port2 },
      transferList: [port2],
      // Do not inherit the application's Node.js options, such as loaders.
      execArgv: [],
    });
    this.#runner = new HandlerRunner({
      handlers,
      middleware: options.middleware,
      slots: lane.slots,
      isPaused: lane.isPaused,
      lease: this.#lease,
      cell,
      send: (batch) => this.#send(batch),
    });
    this.#exitPromise = new Promise((resolve) => (this.#resolveExit = resolve));
    port1.on("message", (batch: readonly ToApplication[]) => {
      for (const message of batch) this.#handleMessage(message);
    });
    let failure: unknown;
    this.#thread.on("error", (error: unknown) => (failure = error));
    this.#thread.on("exit", (code) => this.#handleExit(failure ?? `exit code ${code}`));
  }

  /**
   * Gives running attempts `graceMs` to finish. Resolves once the mesh has their outcomes and the thread has
   * exited.
   */
  async stop(graceMs: number): Promise<void> {
    if (!this.#stopping) this.#send([{ kind: "stop", graceMs }]);
    this.#stopping = true;
    // A step may be about to start, so drain now instead of waiting for the connection thread.
    this.#runner.handleCommand({ kind: "drain" });
    await this.#exitPromise;
    await this.#runner.waitUntilIdle(CLEANUP_TIMEOUT_MS);
  }

  setCapacity(capacity: Capacity): void {
    // Send this first, so that the leader does not assign the returned tasks here again.
    this.#send([{ kind: "capacity", capacity }]);
    this.#runner.setCapacity(capacity);
  }

  /** Wakes the task of a run that an earlier link started. Call it only after the worker has attached. */
  wake(run: SuspendedRun): void {
    this.#send([{ kind: "wake", run }]);
  }

  #send(batch: readonly FromApplication[]): void {
    if (this.#hasExited) {
      for (const message of batch)
        if (message.kind === "wake") this.#listener.onWakeAfterExit(message.run);
    } else {
      this.#port.postMessage(batch);
    }
  }

  #handleMessage(message: ToApplication): void {
    switch (message.kind) {
      case "ping":
        this.#send([{ kind: "pong" }]);
        this.#runner.resume();
        break;
      case "attached":
        this.#listener.onAttached(message.workerId);
        break;
      case "said":
        this.#options.log(message.line);
        break;
      case "refused":
        this.#listener.onRejected(message.message);
        break;
      case "stopped":
        void this.#thread.terminate();
        break;
      default:
        this.#runner.handleCommand(message);
    }
  }

  #handleExit(failure: unknown): void {
    this.#hasExited = true;
    this.#port.close();
    this.#lease.set(0);
    this.#runner.abandon();
    this.#resolveExit();
    if (!this.#stopping) this.#listener.onFailed(failure);
  }
}
