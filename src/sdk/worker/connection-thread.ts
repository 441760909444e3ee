// Starts the thread that talks to the mesh. The lanes of a worker share it, and with it their streams.
import { createRequire } from "node:module";
import { Worker as Thread } from "node:worker_threads";
import { setImmediate } from "../../worker/attempts/real-time.js";
import { RUNTIME } from "../../worker/attempts/runtime.js";
import { serveClock } from "./clock-alignment.js";
import type { ThreadData, ThreadLane } from "./messages.js";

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
    const { buffer, byteOffset, length } = modules[file];
    const source = Buffer.from(buffer, byteOffset, length).toString("latin1");
    const run = compileFunction(source, ["module", "exports", "require"], options);
    run(module, module.exports, requireFrom);
  }
  return loaded.get(file).exports;
}
load("worker/thread/thread.cjs");
`;

/** ASCII source by file name. rolldown.sdk.config.ts generates it and makes this a static `require`. */
function threadModules(): unknown {
  return createRequire(import.meta.url)("../../../dist/sdk/worker/thread-modules.cjs");
}

/** Called once, when no thread serves the lane any more. */
type OnExit = (cause: unknown) => void;

export class ConnectionThread {
  /** The lanes that wait for the next thread. */
  #joining = new Map<ThreadLane, OnExit>();
  readonly #releases = new WeakMap<ThreadLane, () => void>();

  /** The lanes that join in one turn of the event loop get one thread. */
  join(lane: ThreadLane, onExit: OnExit): void {
    if (this.#joining.size === 0) setImmediate(() => this.#start());
    this.#joining.set(lane, onExit);
  }

  /** Call it once the lane has stopped. The thread exits with its last lane. */
  release(lane: ThreadLane): void {
    this.#releases.get(lane)?.();
  }

  #start(): void {
    const lanes = this.#joining;
    this.#joining = new Map();
    const clock = RUNTIME === "node" ? undefined : serveClock();
    const exitAll = (cause: unknown): void => {
      clock?.port1.close();
      for (const onExit of lanes.values()) onExit(cause);
      lanes.clear();
    };
    let thread: Thread;
    try {
      thread = startThread({ lanes: [...lanes.keys()], clockPort: clock?.port2 });
    } catch (error) {
      exitAll(error);
      return;
    }
    let failure: unknown;
    thread.on("error", (error: unknown) => (failure = error));
    thread.on("exit", (code) => exitAll(failure ?? `exit code ${code}`));
    for (const [lane, onExit] of lanes) {
      this.#releases.set(lane, () => {
        if (lanes.size === 1 && lanes.has(lane)) void thread.terminate();
        else if (lanes.delete(lane)) onExit("it has stopped");
      });
    }
  }
}

function startThread(data: ThreadData): Thread {
  const ports = data.lanes.map(({ port }) => port);
  return new Thread(THREAD_LOADER, {
    eval: true,
    workerData: { modules: threadModules(), ...data },
    transferList: data.clockPort === undefined ? ports : [...ports, data.clockPort],
    // Do not inherit the application's Node.js options, such as loaders.
    execArgv: [],
  });
}
