// A host in a thread of the node's process.
import { MessageChannel, receiveMessageOnPort, Worker } from "node:worker_threads";
import type { FromHost } from "../protocol/messages.js";
import type { HostEnd, OpenCarrier } from "./carrier.js";

/** What the thread runs: compiled, as threads load no TypeScript. */
const HOST_FILE = new URL("../../../dist/worker/host/host-thread.js", import.meta.url);

/** @param heapMb bound of its heap; `--max-old-space-size` of the process wins over it */
export function threadCarrier(heapMb: number): OpenCarrier {
  return (setting, listener) => {
    // Not the thread's own port, on which any code in it can speak.
    const { port1: port, port2 } = new MessageChannel();
    const thread = new Worker(HOST_FILE, {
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
      listener.end(failure ?? { kind: "exited", how: `its thread exited with code ${code}` });
    });
    return {
      send: (batch) => port.postMessage(batch),
      terminate: () => void thread.terminate(),
    };

    function receive(): { readonly message: readonly FromHost[] } | undefined {
      return receiveMessageOnPort(port);
    }
  };
}

function isOutOfMemory(error: unknown): boolean {
  return error instanceof Error && Reflect.get(error, "code") === "ERR_WORKER_OUT_OF_MEMORY";
}
