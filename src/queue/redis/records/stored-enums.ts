// Converts numbers stored in Redis to the generated enums. Unknown values become UNRECOGNIZED.
import { AttemptOutcome, TaskStatus } from "../../../gen/mesh/v1/task.js";

export function storedStatus(value: number): TaskStatus {
  return value in TaskStatus ? value : TaskStatus.UNRECOGNIZED;
}

export function storedOutcome(value: number): AttemptOutcome {
  return value in AttemptOutcome ? value : AttemptOutcome.UNRECOGNIZED;
}
