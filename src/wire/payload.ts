// Task data inside a node, and the rule for keeping part of a received buffer.

/**
 * JSON text, or its UTF-8 bytes. Bytes are a view that keeps a whole request or log entry alive, so
 * convert them with `payloadText` before storing them in anything long-lived.
 */
export type Payload = string | Buffer;

/** Payloads up to this size are always decoded, because a short string is cheaper than a view. */
export const MAX_TEXT_PAYLOAD_BYTES = 512;

/** A view is kept only if it covers this share of its underlying buffer. */
const MIN_RETAINED_SHARE = 0.8;

export function payloadText(payload: Payload): string {
  return typeof payload === "string" ? payload : payload.toString();
}

/** Whether keeping `view` would keep much more memory alive than its own bytes. */
export function pinsLargerBuffer(view: Uint8Array): boolean {
  return view.byteLength < MIN_RETAINED_SHARE * view.buffer.byteLength;
}

/** Copies bytes into memory of their own. A small `Buffer.from` would keep a whole block of Node.js's pool alive. */
export function unpooledCopy(view: Uint8Array): Buffer {
  const copy = Buffer.allocUnsafeSlow(view.byteLength);
  copy.set(view);
  return copy;
}
