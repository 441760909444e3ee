// Helpers for reading node responses.
import type { ClientReadableStream } from "@grpc/grpc-js";
import type { SubmitTaskResult } from "../../gen/mesh/v1/task_service.js";

export { requirePresent } from "../../contract/resources/fields.js";

/** Returns a stream as a typed iterable, because its own iterator is untyped. */
export function messagesOf<T>(call: ClientReadableStream<T>): AsyncIterable<T> {
  return call;
}

// Maps the results of a call that carried only some items of a batch back to the whole batch.

/**
 * @param unsent a default result for each item of the batch, kept if the item was not sent
 * @param positions indexes of the items that were sent, in order
 */
export function mergeResults(
  unsent: readonly SubmitTaskResult[],
  positions: readonly number[],
  sent: readonly SubmitTaskResult[],
): SubmitTaskResult[] {
  const results = [...unsent];
  for (const [index, position] of positions.entries()) {
    const outcome = sent[index]?.outcome;
    results[position] =
      outcome?.$case === "like"
        ? { outcome: { $case: "like", value: positions[outcome.value] ?? position } }
        : { outcome };
  }
  return results;
}
