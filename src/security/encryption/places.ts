// Where the texts of a task belong. A sealed text opens in its own place alone, so that nobody can put what one task
// was given, or what came of it, into another one.
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { Place } from "./sealed-text.js";

/** What a task was submitted with; occurrences of a schedule have what the schedule has. */
export function givenPlace(
  { id, schedule }: Pick<TaskDefinition, "id" | "schedule">,
  field: string,
): Place {
  return schedule === "" ? taskPlace(id, field) : { owner: `schedule ${schedule}`, field };
}

/** What came of a task. */
export function taskPlace(id: string, field: string): Place {
  return { owner: `task ${id}`, field };
}

/** Names of fields, each for the texts that are kept in one place or moved to another. */
export const FIELD = {
  data: "data",
  result: "result",
  /** Of an error, also as the history and the stream of events have it; and why a node gave a task back. */
  message: "message",
  stack: "stack",
  line: "line",
  lineFields: "line.fields",
} as const;

export function metadataField(name: string): string {
  return `metadata.${name}`;
}
