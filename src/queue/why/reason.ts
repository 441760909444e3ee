// Builds the reasons that explain a task's state. Each has a stable code, a message and structured details.
import type { ConsideredNode, Reason } from "../../gen/mesh/v1/task_why.js";

/** Maximum number of nodes in a reason's details. Its message lists fewer. */
const MAX_NODES = 50;
const MAX_LISTED_ITEMS = 5;

/** Details that are not given are left empty. */
export function reason(code: string, message: string, details: Partial<Reason> = {}): Reason {
  return {
    code,
    message,
    missingLabels: [],
    taskIds: [],
    atMs: undefined,
    count: undefined,
    limit: undefined,
    index: 0,
    term: 0,
    ...details,
    nodes: (details.nodes ?? []).slice(0, MAX_NODES),
  };
}

/** Joins the first few items with commas, followed by the number of remaining ones. */
export function listText<T>(items: readonly T[], format: (one: T) => string): string {
  const listed = items.slice(0, MAX_LISTED_ITEMS).map(format).join(", ");
  const remaining = items.length - MAX_LISTED_ITEMS;
  return remaining > 0 ? `${listed} and ${remaining} more` : listed;
}

/** Formats milliseconds since the epoch for display. */
export function timeText(ms: number): string {
  return new Date(ms).toISOString();
}

/** For example, "n1 (20 of 20 slots taken)". */
export function loadText({ id, running, concurrency }: ConsideredNode): string {
  return `${id} (${running} of ${concurrency} slots taken)`;
}
