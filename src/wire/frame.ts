// The frame of an uncompressed gRPC message: a zero byte, the length in four bytes, and the message.

const HEADER_BYTES = 5;

/** Returns uninitialized memory for a message, with its header in front. */
export function allocateMessage(length: number): Buffer {
  const frame = Buffer.allocUnsafe(HEADER_BYTES + length);
  frame[0] = 0;
  frame.writeUInt32BE(length, 1);
  return frame.subarray(HEADER_BYTES);
}

/** Copies the message, unless its header is already in front of it. */
export function frameOf(message: Buffer): Buffer {
  const { buffer, byteOffset, length } = message;
  if (byteOffset >= HEADER_BYTES) {
    const frame = Buffer.from(buffer, byteOffset - HEADER_BYTES, HEADER_BYTES + length);
    if (frame[0] === 0 && frame.readUInt32BE(1) === length) return frame;
  }
  const copy = allocateMessage(length);
  copy.set(message);
  return frameOf(copy);
}
