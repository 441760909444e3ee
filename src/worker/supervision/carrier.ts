// A node's end of the way to a host, whatever carries it: one host, from its start to its end.
import { spawn } from "node:child_process";
import type { Socket } from "node:net";
import { fileURLToPath } from "node:url";
import { MessageChannel, receiveMessageOnPort, Worker } from "node:worker_threads";
import { holdLifeline } from "../../platform/lifeline/lifeline.js";
import { openMessagePipe } from "../protocol/message-pipe.js";
import {
  type FromHost,
  type HostSetting,
  type ToHost,
  HOST_PIPE_FD,
} from "../protocol/messages.js";

/** How a host ended, as far as the system tells. */
export type HostEnd =
  | { readonly kind: "exited"; readonly how: string; readonly code?: number }
  | { readonly kind: "out-of-memory" }
  | { readonly kind: "failed"; readonly error: unknown };

export interface HostCarrier {
  send(batch: readonly ToHost[]): void;
  /** Ends the host at once, whatever it does. */
  terminate(): void;
}

export interface CarrierListener {
  readonly batch: (batch: readonly FromHost[]) => void;
  /** Called once, after everything that the host said. */
  readonly end: (end: HostEnd) => void;
}

/** Starts a host. */
export type OpenCarrier = (setting: HostSetting, listener: CarrierListener) => HostCarrier;

// A host in a process of its own: for code that may bring a whole process down, or must have it for
// itself.

/** What the process runs: compiled, as the node is when it is started well. */
const PROCESS_FILE = fileURLToPath(
  new URL("../../../dist/worker/host/host-process.js", import.meta.url),
);

/** @param heapMb bound of its JavaScript heap */
export function processCarrier(heapMb: number): OpenCarrier {
  return ({ userModule, tracing }, listener) => {
    const flags = process.execArgv.filter((flag) => !flag.startsWith("--inspect"));
    const args = [PROCESS_FILE, userModule, JSON.stringify({ tracing })];
    const child = spawn(process.execPath, [...flags, `--max-old-space-size=${heapMb}`, ...args], {
      stdio: ["ignore", "inherit", "inherit", "pipe", "pipe"],
    });
    holdLifeline(child);
    let ended = false;
    let garbled: HostEnd | undefined;
    const end = (how: HostEnd): void => {
      if (ended) return;
      ended = true;
      listener.end(how);
    };
    const pipe = child.stdio[HOST_PIPE_FD] as Socket;
    const send = openMessagePipe(
      pipe,
      (batch) => listener.batch(batch as readonly FromHost[]),
      (cause) => {
        const what = `something else wrote to file descriptor ${HOST_PIPE_FD}, its pipe to the node`;
        garbled = { kind: "failed", error: new Error(what, { cause }) };
        child.kill("SIGKILL");
      },
    );
    child.on("error", (error) => end({ kind: "failed", error }));
    // Only then everything it said has been read.
    child.on("close", (code, signal) => end(garbled ?? endOf(code, signal)));
    return {
      send,
      terminate: () => void child.kill("SIGKILL"),
    };
  };
}

function endOf(code: number | null, signal: NodeJS.Signals | null): HostEnd {
  if (signal === null) {
    return { kind: "exited", how: `its process exited with code ${code ?? "unknown"}` };
  }
  // V8 aborts a process whose heap is full.
  if (signal === "SIGABRT") return { kind: "out-of-memory" };
  return { kind: "exited", how: `its process was killed by ${signal}` };
}

// A host in a thread of the node's process.

/** What the thread runs: compiled, as threads load no TypeScript. */
const THREAD_FILE = new URL("../../../dist/worker/host/host-thread.js", import.meta.url);

/** @param heapMb bound of its heap; `--max-old-space-size` of the process wins over it */
export function threadCarrier(heapMb: number): OpenCarrier {
  return (setting, listener) => openThread(THREAD_FILE, heapMb, setting, listener);
}

/** Starts a thread that runs `file`, which gets `setting` from `takeThreadChannel`. */
export function openThread(
  file: URL,
  heapMb: number,
  setting: object,
  listener: CarrierListener,
): HostCarrier {
  // Not the thread's own port, on which any code in it can speak.
  const { port1: port, port2 } = new MessageChannel();
  const thread = new Worker(file, {
    workerData: { ...setting, port: port2 },
    transferList: [port2],
    resourceLimits: { maxOldGenerationSizeMb: heapMb },
  });
  let failure: HostEnd | undefined;
  port.on("message", (batch: readonly FromHost[]) => listener.batch(batch));
  thread.on("error", (error: unknown) => {
    failure = isOutOfMemory(error) ? { kind: "out-of-memory" } : { kind: "failed", error };
  });
  thread.on("exit", (code) => {
    // Its last words may have to be read yet.
    for (let last = receive(); last !== undefined; last = receive()) listener.batch(last.message);
    port.close();
    listener.end(failure ?? { kind: "exited", how: `its thread exited with code ${code}`, code });
  });
  return {
    send: (batch) => port.postMessage(batch),
    terminate: () => void thread.terminate(),
  };

  function receive(): { readonly message: readonly FromHost[] } | undefined {
    return receiveMessageOnPort(port);
  }
}

function isOutOfMemory(error: unknown): boolean {
  return error instanceof Error && Reflect.get(error, "code") === "ERR_WORKER_OUT_OF_MEMORY";
}
