// Sends length-prefixed messages over a private pipe between two processes. The IPC channel of Node.js is
// unsuitable, because any code in the child can write to it, read it or close it.
import type { Socket } from "node:net";
import { deserialize, serialize } from "node:v8";
import { type MessagePort, receiveMessageOnPort } from "node:worker_threads";

const LENGTH_BYTES = 4;

/**
 * @param onCorrupt called if the received bytes are not a valid message. Reading then stops.
 * @returns the send function, which drops messages once the pipe is closed
 */
export function openMessagePipe(
  socket: Socket,
  onMessage: (message: unknown) => void,
  onCorrupt: (error: unknown) => void,
): (message: unknown) => void {
  let frameBytes: number | undefined;
  const readFrame = (): Buffer | undefined => {
    frameBytes ??= (socket.read(LENGTH_BYTES) as Buffer | null)?.readUInt32LE();
    if (frameBytes === undefined) return undefined;
    const body = socket.read(frameBytes) as Buffer | null;
    if (body === null) return undefined;
    frameBytes = undefined;
    return body;
  };
  socket.on("readable", () => {
    for (;;) {
      let message: unknown;
      try {
        const body = readFrame();
        if (body === undefined) return;
        message = deserialize(body);
      } catch (error) {
        socket.destroy();
        onCorrupt(error);
        return;
      }
      onMessage(message);
    }
  });
  // The exit of the process reports the failure.
  socket.on("error", () => undefined);
  return (message) => {
    if (!socket.writable) return;
    const body = serialize(message);
    const framed = Buffer.allocUnsafe(LENGTH_BYTES + body.length);
    framed.writeUInt32LE(body.length);
    framed.set(body, LENGTH_BYTES);
    socket.write(framed);
  };
}

/** Delivers the unread messages of a port between threads synchronously, which a pipe cannot do. */
export function readPending(port: MessagePort, onMessage: (message: unknown) => void): void {
  for (let next = receiveMessageOnPort(port); next; next = receiveMessageOnPort(port))
    onMessage(next.message);
}
