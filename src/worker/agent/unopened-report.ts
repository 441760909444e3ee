// How an attempt ends that cannot begin, as this node cannot open what the handler is to be given. It is a failure
// like others: tried again after a while, by a node that may have the key, and dead one day, which can be retried.
import type { TaskReport } from "../../gen/mesh/v1/worker_service.js";
import type { RunningTask } from "../../queue/state/assignment-table.js";
import type { CannotOpen } from "../../security/encryption/seals.js";
import { failure } from "../attempts/outcome.js";

export function unopenedReport(
  { assignment: { taskId }, fence, assignedAtMs }: RunningTask,
  { name, message }: CannotOpen,
): TaskReport {
  const times = { startedAtMs: assignedAtMs, finishedAtMs: assignedAtMs };
  return {
    taskId,
    fence,
    ...times,
    outcome: { $case: "failure", value: failure(name, message, true) },
  };
}
