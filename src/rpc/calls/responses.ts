// Helpers for reading node responses.
import type { ClientReadableStream } from "@grpc/grpc-js";

export { requirePresent } from "../../contract/resources/fields.js";

/** Returns a stream as a typed iterable, because its own iterator is untyped. */
export function messagesOf<T>(call: ClientReadableStream<T>): AsyncIterable<T> {
  return call;
}
