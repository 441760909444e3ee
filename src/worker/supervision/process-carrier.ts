// A host in a process of its own: for code that may bring a whole process down, or must have it for
// itself.
import { spawn } from "node:child_process";
import type { Socket } from "node:net";
import { fileURLToPath } from "node:url";
import { holdLifeline } from "../../platform/lifeline/lifeline.js";
import { openMessagePipe } from "../protocol/message-pipe.js";
import { type FromHost, HOST_PIPE_FD } from "../protocol/messages.js";
import type { HostEnd, OpenCarrier } from "./carrier.js";

/** What the process runs: compiled, as the node is when it is started well. */
const HOST_FILE = fileURLToPath(
  new URL("../../../dist/worker/host/host-process.js", import.meta.url),
);

/** @param heapMb bound of its JavaScript heap */
export function processCarrier(heapMb: number): OpenCarrier {
  return ({ userModule, tracing }, listener) => {
    const flags = process.execArgv.filter((flag) => !flag.startsWith("--inspect"));
    const args = [HOST_FILE, userModule, JSON.stringify({ tracing })];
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
