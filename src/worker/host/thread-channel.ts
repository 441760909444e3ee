// A thread's end of the channel that `openThread` created.
import { type MessagePort, workerData } from "node:worker_threads";
import { readPending } from "../protocol/message-pipe.js";
import type { HostChannel, ToHost } from "../protocol/messages.js";

/** Call it before handlers are loaded: it removes the port from `workerData`, which they can read. */
export function takeThreadChannel(): { readonly channel: HostChannel; readonly settings: object } {
  const data = workerData as { port?: MessagePort };
  const { port, ...settings } = data;
  delete data.port;
  if (port === undefined) throw new Error("this file must be run in a worker thread of a node");
  const deliver = (batch: unknown): void => channel.onBatch?.(batch as readonly ToHost[]);
  const channel: HostChannel = {
    send: port.postMessage.bind(port),
    readNow: () => readPending(port, deliver),
  };
  port.on("message", deliver);
  return { channel, settings };
}
