// The node's end of the connection to one host, in a thread or in a process.
import { spawn } from "node:child_process";
import type { Socket } from "node:net";
import { fileURLToPath } from "node:url";
import { MessageChannel, Worker } from "node:worker_threads";
import { holdLifeline } from "../../platform/lifeline/lifeline.js";
import { openMessagePipe, readPending } from "../protocol/message-pipe.js";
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
  /** Resolves after all of the host's messages. */
  readonly exited: Promise<HostExit>;
}

type OnBatch = (batch: readonly FromHost[]) => void;

// A host in a separate process, for code that may crash its process or that needs a dedicated one.

/** The compiled entry point of the process. */
const PROCESS_FILE = fileURLToPath(
  new URL("../../../dist/worker/host/host-process.js", import.meta.url),
);

/** @param heapMb the limit of its JavaScript heap */
export function processCarrier(
  heapMb: number,
  { userModule, tracing }: HostSettings,
  onBatch: OnBatch,
): HostCarrier {
  const flags = process.execArgv.filter((flag) => !flag.startsWith("--inspect"));
  const args = [PROCESS_FILE, userModule, JSON.stringify({ tracing })];
  const child = spawn(process.execPath, [...flags, `--max-old-space-size=${heapMb}`, ...args], {
    stdio: ["ignore", "inherit", "inherit", "pipe", "pipe"],
  });
  holdLifeline(child);
  let pipeFailure: HostExit | undefined;
  const pipe = child.stdio[HOST_PIPE_FD] as Socket;
  const send = openMessagePipe(
    pipe,
    (batch) => onBatch(batch as readonly FromHost[]),
    (cause) => {
      const message = `something else wrote to file descriptor ${HOST_PIPE_FD}, its pipe to the node`;
      pipeFailure = { kind: "failed", error: new Error(message, { cause }) };
      child.kill("SIGKILL");
    },
  );
  const exited = new Promise<HostExit>((resolve) => {
    child.on("error", (error) => resolve({ kind: "failed", error }));
    // Unlike "exit", "close" fires after the child's last message.
    child.on("close", (code, signal) => resolve(pipeFailure ?? exitOf(code, signal)));
  });
  return { send, exited, terminate: () => void child.kill("SIGKILL") };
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

/**
 * Starts a thread that runs `file`, which gets `settings` from `takeThreadChannel`.
 * @param heapMb the limit of its heap; `--max-old-space-size` of the process overrides it
 */
export function openThread(
  file: URL,
  heapMb: number,
  settings: object,
  onBatch: OnBatch,
): HostCarrier {
  // Use a private channel, because any code in the thread can use the thread's own port.
  const { port1: port, port2 } = new MessageChannel();
  const thread = new Worker(file, {
    workerData: { ...settings, port: port2 },
    transferList: [port2],
    resourceLimits: { maxOldGenerationSizeMb: heapMb },
  });
  let failure: HostExit | undefined;
  port.on("message", onBatch);
  thread.on("error", (error: unknown) => {
    failure = isOutOfMemory(error) ? { kind: "out-of-memory" } : { kind: "failed", error };
  });
  const exited = new Promise<HostExit>((resolve) => {
    thread.on("exit", (code) => {
      readPending(port, (batch) => onBatch(batch as readonly FromHost[]));
      port.close();
      resolve(failure ?? { kind: "exited", cause: `its thread exited with code ${code}`, code });
    });
  });
  return {
    send: (batch) => port.postMessage(batch),
    exited,
    terminate: () => void thread.terminate(),
  };
}

function isOutOfMemory(error: unknown): boolean {
  return error instanceof Error && Reflect.get(error, "code") === "ERR_WORKER_OUT_OF_MEMORY";
}
