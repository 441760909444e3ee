/** The names that a worker writes into a task's step records and that a node reads back. */
import { createHash } from "node:crypto";

/** A longer step name is hashed to fit into the name of a marker. */
const MAX_PLAIN_NAME_LENGTH = 200;

/** The form that a step's name has in its markers. */
export function markedName(step: string): string {
  return step.length > MAX_PLAIN_NAME_LENGTH
    ? createHash("sha256").update(step).digest("hex")
    : step;
}

/** The name of the step that stores the outcome of an invoked child. */
export function childStepOf(type: string, id: string): string {
  return `child:${type}:${id}`;
}
