// The limits and errors of an atomic batch, which callers and the leader both check.
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { QueueError } from "../errors.js";

/** An atomic batch is one log entry and one Redis script call, so these limit how long it blocks both. */
export const ATOMIC_BATCH_LIMITS = {
  items: 10_000,
  /** The data, names, keys, metadata and trace context of all items. */
  bytes: 8 * 1_048_576,
  /** The entries in `after` of all items. */
  dependencies: 20_000,
} as const;

/** @throws QueueError "too_many_items" */
export function checkAtomicSize(items: readonly SubmitTaskRequest[]): void {
  const { items: maxItems, bytes, dependencies } = ATOMIC_BATCH_LIMITS;
  requireAtMost(items.length, maxItems, "items");
  const sumOf = (amountOf: (item: SubmitTaskRequest) => number): number =>
    items.reduce((sum, item) => sum + amountOf(item), 0);
  requireAtMost(
    sumOf(({ after }) => after.length),
    dependencies,
    "entries in after",
  );
  requireAtMost(sumOf(bytesOf), bytes, "bytes of data and options");
}

function requireAtMost(amount: number, maximum: number, unit: string): void {
  if (amount <= maximum) return;
  const message = `the atomic batch has ${amount} ${unit}; the maximum is ${maximum}: split it, or submit it without atomic`;
  throw new QueueError("too_many_items", message, { field: "items" });
}

function bytesOf(item: SubmitTaskRequest): number {
  const { type, queue, idempotencyKey, uniqueKey, concurrencyKey = "", debounce } = item;
  const keys = idempotencyKey + uniqueKey + concurrencyKey + (debounce?.key ?? "");
  const lists = [...item.requires, ...Object.entries(item.metadata).flat()].join("");
  const trace = item.traceparent + (item.tracestate ?? "");
  return Buffer.byteLength(item.data) + Buffer.byteLength(type + queue + keys + lists + trace);
}

/** The path of an item's field, such as `items.3.queue`. Positions start at 0. */
export function itemField(position: number, field = ""): string {
  return field === "" ? `items.${position}` : `items.${position}.${field}`;
}

export function itemMessage(position: number, message: string): string {
  return `item ${position} of the atomic batch: ${message}`;
}

/** The position that a field from `itemField` names. */
export function positionIn(field = ""): number | undefined {
  const position = /^items\.(\d+)/.exec(field)?.[1];
  return position === undefined ? undefined : Number(position);
}

/** Turns the error of one item into that of its batch. Other errors are returned unchanged. */
export function itemError(position: number, error: unknown): unknown {
  if (!(error instanceof QueueError)) return error;
  return new QueueError(error.code, itemMessage(position, error.message), {
    field: itemField(position, error.field),
    retryAfterMs: error.retryAfterMs,
  });
}

/** Follows the field name `after`, if a number in it does not refer to an earlier item. */
export const POSITION_RULE = "must contain task ids, or positions of earlier items, counted from 0";

/**
 * Replaces the positions in an item's `after` with the IDs of those items. Other values are left for validation.
 * @param ids the ID of each item of the batch
 * @returns undefined if a number is not the position of an earlier item
 */
export function resolvePositions<Other>(
  after: readonly (number | Other)[],
  position: number,
  ids: readonly string[],
): (string | Other)[] | undefined {
  const resolved: (string | Other)[] = [];
  for (const one of after) {
    const id = typeof one !== "number" ? one : one < position ? ids[one] : undefined;
    if (id === undefined) return undefined;
    resolved.push(id);
  }
  return resolved;
}
