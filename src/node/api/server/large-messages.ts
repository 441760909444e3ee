// Notices a large gRPC message while it is still arriving. grpc-js reports only whole messages, and by then it is too
// late to tell the peers that this node is about to stall.
import type { Readable } from "node:stream";

/** Above the size of ordinary appends and batches. */
export const LARGE_MESSAGE_BYTES = 2 * 1_048_576;
/** A compression flag and a 32-bit length precede each message. */
const PREFIX_BYTES = 5;

/** Calls `onProgress` with the size of a large message, for each of its chunks. */
export function watchLargeMessages(stream: Readable, onProgress: (bytes: number) => void): void {
  let [prefixBytes, size, remaining] = [0, 0, 0];
  // Unlike `on`, this does not start the flow.
  stream.prependListener("data", (chunk: Buffer) => {
    let at = 0;
    while (at < chunk.length) {
      if (remaining > 0) {
        if (size >= LARGE_MESSAGE_BYTES) onProgress(size);
        const skipped = Math.min(remaining, chunk.length - at);
        remaining -= skipped;
        at += skipped;
        continue;
      }
      size = prefixBytes === 0 ? 0 : 256 * size + (chunk[at] ?? 0);
      at += 1;
      prefixBytes = (prefixBytes + 1) % PREFIX_BYTES;
      if (prefixBytes === 0) remaining = size;
    }
  });
}
