// A thread's end of the channel that `openThread` created.
import { type MessagePort, receiveMessageOnPort, workerData } from "node:worker_threads";
import type { HostChannel, ToHost } from "../protocol/messages.js";

type Batch = readonly ToHost[];

/** Call it before handlers are loaded: it removes the port from `workerData`, which they can read. */
export function takeThreadChannel(): { readonly channel: HostChannel; readonly settings: object } {
  const data = workerData as { port?: MessagePort };
  const { port, ...settings } = data;
  delete data.port;
  if (port === undefined) throw new Error("this file must be run in a worker thread of a node");
  const send = port.postMessage.bind(port);
  let listener: (batch: Batch) => void = () => undefined;
  port.on("message", (batch: Batch) => listener(batch));
  const channel: HostChannel = {
    send: (batch) => send(batch),
    onBatch: (batchListener) => {
      listener = batchListener;
    },
    readNow: () => {
      for (;;) {
        const received = receiveMessageOnPort(port) as { readonly message: Batch } | undefined;
        if (received === undefined) return;
        listener(received.message);
      }
    },
  };
  return { channel, settings };
}
