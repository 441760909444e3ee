// Puts the tasks of BullMQ jobs on BullMQ's lists. A transaction cannot carry a row's idempotency key, deadline or
// dependencies, so the relay submits the task first.
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import type { Transaction } from "../../gen/mesh/v1/transaction.js";
import { payloadText } from "../../wire/payload.js";
import { taskRef } from "../bullmq/changes.js";
import { decodeEnvelope, listingOf } from "../bullmq/job-format.js";
import { taskTypeOf } from "../bullmq/names.js";

/** One transaction for each queue that has jobs among the tasks. */
export function jobListingsOf(tasks: readonly SubmitTaskRequest[]): Transaction[] {
  const byQueue = new Map<string, Transaction>();
  for (const { id, type, queue, data } of tasks) {
    if (type !== taskTypeOf(queue)) continue;
    const { envelope } = decodeEnvelope(payloadText(data), 0);
    const job = { id: envelope.id ?? id, envelope, changes: {} };
    if (!byQueue.has(queue))
      byQueue.set(queue, {
        queue,
        changes: [],
        conditions: [],
        attempt: undefined,
        ordered: false,
      });
    byQueue.get(queue)?.changes.push(listingOf(taskRef(queue, { id }), job));
  }
  return [...byQueue.values()];
}
