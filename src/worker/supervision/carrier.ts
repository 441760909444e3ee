// The node's end of the connection to one host, in a thread or in a process.
import { spawn } from "node:child_process";
import type { Socket } from "node:net";
import { fileURLToPath } from "node:url";
import { MessageChannel, receiveMessageOnPort, Worker } from "node:worker_threads";
import { holdLifeline } from "../../platform/lifeline/lifeline.js";
import { openMessagePipe } from "../protocol/message-pipe.js";
import {
  type FromHost,
  type HostSettings,
  type ToHost,
  HOST_PIPE_FD,
} from "../protocol/messages.js";

/** How a host exited, as far as the system reports it. */
export type HostExit =
  | { readonly kind: "exited"; readonly cause: string; readonly code?: number }
  | { readonly kind: "out-of-memory" }
  | { readonly kind: "failed"; readonly error: unknown };

export interface HostCarrier {
  send(batch: readonly ToHost[]): void;
  /** Terminates the host immediately. */
  terminate(): void;
}

export interface CarrierListener {
  readonly onBatch: (batch: readonly FromHost[]) => void;
  /** Called once, after all of the host's messages. */
  readonly onExit: (exit: HostExit) => void;
}

// A host in a separate process, for code that may crash its process or that needs a dedicated one.

/** The compiled entry point of the process. */
const PROCESS_FILE = fileURLToPath(
  new URL("../../../dist/worker/host/host-process.js", import.meta.url),
);

/** @param heapMb the limit of its JavaScript heap */
export function processCarrier(
  heapMb: number,
  { userModule, tracing }: HostSettings,
  listener: CarrierListener,
): HostCarrier {
  const flags = process.execArgv.filter((flag) => !flag.startsWith("--inspect"));
  const args = [PROCESS_FILE, userModule, JSON.stringify({ tracing })];
  const child = spawn(process.execPath, [...flags, `--max-old-space-size=${heapMb}`, ...args], {
    stdio: ["ignore", "inherit", "inherit", "pipe", "pipe"],
  });
  holdLifeline(child);
  let hasExited = false;
  let pipeFailure: HostExit | undefined;
  const exit = (hostExit: HostExit): void => {
    if (hasExited) return;
    hasExited = true;
    listener.onExit(hostExit);
  };
  const pipe = child.stdio[HOST_PIPE_FD] as Socket;
  const send = openMessagePipe(
    pipe,
    (batch) => listener.onBatch(batch as readonly FromHost[]),
    (cause) => {
      const message = `something else wrote to file descriptor ${HOST_PIPE_FD}, its pipe to the node`;
      pipeFailure = { kind: "failed", error: new Error(message, { cause }) };
      child.kill("SIGKILL");
    },
  );
  child.on("error", (error) => exit({ kind: "failed", error }));
  // Unlike "exit", "close" fires after the child's last message.
  child.on("close", (code, signal) => exit(pipeFailure ?? exitOf(code, signal)));
  return {
    send,
    terminate: () => void child.kill("SIGKILL"),
  };
}

function exitOf(code: number | null, signal: NodeJS.Signals | null): HostExit {
  if (signal === null) {
    return { kind: "exited", cause: `its process exited with code ${code ?? "unknown"}` };
  }
  // V8 aborts a process whose heap is full.
  if (signal === "SIGABRT") return { kind: "out-of-memory" };
  return { kind: "exited", cause: `its process was killed by ${signal}` };
}

// A host in a thread of the node's process.

/** The compiled entry point, because threads cannot load TypeScript. */
const THREAD_FILE = new URL("../../../dist/worker/host/host-thread.js", import.meta.url);

/** @param heapMb the limit of its heap; `--max-old-space-size` of the process overrides it */
export function threadCarrier(
  heapMb: number,
  settings: HostSettings,
  listener: CarrierListener,
): HostCarrier {
  return openThread(THREAD_FILE, heapMb, settings, listener);
}

/** Starts a thread that runs `file`, which gets `settings` from `takeThreadChannel`. */
export function openThread(
  file: URL,
  heapMb: number,
  settings: object,
  listener: CarrierListener,
): HostCarrier {
  // Use a private channel, because any code in the thread can use the thread's own port.
  const { port1: port, port2 } = new MessageChannel();
  const thread = new Worker(file, {
    workerData: { ...settings, port: port2 },
    transferList: [port2],
    resourceLimits: { maxOldGenerationSizeMb: heapMb },
  });
  let failure: HostExit | undefined;
  port.on("message", (batch: readonly FromHost[]) => listener.onBatch(batch));
  thread.on("error", (error: unknown) => {
    failure = isOutOfMemory(error) ? { kind: "out-of-memory" } : { kind: "failed", error };
  });
  thread.on("exit", (code) => {
    // Its last messages may still be unread.
    for (let last = receive(); last !== undefined; last = receive()) listener.onBatch(last.message);
    port.close();
    listener.onExit(
      failure ?? { kind: "exited", cause: `its thread exited with code ${code}`, code },
    );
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
