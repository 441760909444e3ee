// The public form of an item of a task's stream.
import type { StreamItem as WireItem } from "../../gen/mesh/v1/stream_service.js";
import { requirePresent } from "./fields.js";
import { statusName, type TaskStatusWord } from "./task.js";

/** An item of a task's live output. */
export type StreamItem = {
  /** Pass it as `after` to resume with the next item. */
  readonly cursor: string;
  readonly taskId: string;
  /** 0 before the first. */
  readonly attempt: number;
  /** The workflow step that wrote the chunk, or `after:` and the name of the call that it follows. Otherwise empty. */
  readonly step: string;
  /** If it is true, discard the task's earlier chunks that have the same `step`. */
  readonly restarted: boolean;
  /** Set if the token may not read the chunk or progress, which is then a placeholder. */
  readonly payloadHidden?: true;
} & (
  | { readonly type: "chunk"; readonly chunk: unknown }
  | { readonly type: "progress"; readonly progress: unknown }
  | { readonly type: "status"; readonly status: TaskStatusWord }
  /** Items may be missing here. */
  | { readonly type: "gap" }
);

export function streamItemOf(item: WireItem): StreamItem {
  const kind = requirePresent(item.kind);
  const shared = sharedFieldsOf(item);
  switch (kind.$case) {
    case "chunk":
      return { type: "chunk", ...shared, chunk: JSON.parse(kind.value) };
    case "progress":
      return { type: "progress", ...shared, progress: JSON.parse(kind.value) };
    case "status":
      return { type: "status", ...shared, status: statusName[kind.value] };
    case "gap":
      return { type: "gap", ...shared };
  }
}

/** The item as one line of JSON. A payload is copied without being parsed. */
export function streamItemJson(item: WireItem): string {
  const { kind } = item;
  if (kind?.$case !== "chunk" && kind?.$case !== "progress")
    return JSON.stringify(streamItemOf(item));
  const fields = JSON.stringify({ type: kind.$case, ...sharedFieldsOf(item) }).slice(0, -1);
  // In JSON, a line break can only be white space.
  return `${fields},"${kind.$case}":${kind.value.replace(/[\r\n]/g, " ")}}`;
}

function sharedFieldsOf(item: WireItem): Omit<StreamItem, "type"> {
  const { cursor, taskId, attempt, step, restarted, payloadHidden } = item;
  const fields = { cursor, taskId, attempt, step, restarted };
  return payloadHidden ? { ...fields, payloadHidden } : fields;
}
