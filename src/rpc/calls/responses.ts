// What the answers of nodes have in common, whatever was asked.
import type { ClientReadableStream } from "@grpc/grpc-js";

export { present } from "../../contract/resources/fields.js";

/** A stream's messages with their type, which its own iterator does not tell. */
export function messagesOf<T>(call: ClientReadableStream<T>): AsyncIterable<T> {
  return call;
}
