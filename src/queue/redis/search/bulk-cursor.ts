// The position of a bulk action, as opaque text for clients.
import { InvalidCursor } from "../errors.js";
import { EVERY_SEQUENCE, type SequenceRange } from "./sequence-index.js";
import { decodeCursor, encodeCursor } from "./task-list.js";

/** When the first page was selected. */
export interface LogMoment {
  readonly index: number;
  /** Log time, in milliseconds since the epoch. */
  readonly atMs: number;
}

export interface BulkCursor {
  /** The sequences that are not done yet. */
  readonly range: SequenceRange;
  readonly startedAt: LogMoment;
  /** A plan in the leader's memory. If it is gone, the range is planned again. */
  readonly plan?: { readonly id: number; readonly offset: number } | undefined;
}

const FORMAT = /^2(:[0-9]{1,16}){6}$/;

export function encodeBulkCursor({ range, startedAt, plan }: BulkCursor): string {
  const { id = 0, offset = 0 } = plan ?? {};
  const numbers = [2, range.above + 1, range.below, startedAt.index, startedAt.atMs, id, offset];
  return Buffer.from(numbers.join(":")).toString("base64url");
}

/** False for the cursor of a listing, which bulk actions return before mesh version 4. */
export function isBulkCursor(cursor: string): boolean {
  return FORMAT.test(textOf(cursor));
}

/** An empty cursor, or that of a listing, starts an action at `now`. @throws InvalidCursor */
export function decodeBulkCursor(cursor: string, now: LogMoment): BulkCursor {
  if (cursor === "") return { range: EVERY_SEQUENCE, startedAt: now };
  if (!isBulkCursor(cursor)) {
    return { range: { ...EVERY_SEQUENCE, below: decodeCursor(cursor) }, startedAt: now };
  }
  const numbers = textOf(cursor).split(":").map(Number);
  const [, from = 0, below = 0, index = 0, atMs = 0, id = 0, offset = 0] = numbers;
  const plan = id === 0 ? undefined : { id, offset };
  const decoded = { range: { above: from - 1, below }, startedAt: { index, atMs }, plan };
  if (encodeBulkCursor(decoded) !== cursor) throw new InvalidCursor();
  return decoded;
}

/** The cursor from which a dry run counts the rest of an action. @throws InvalidCursor */
export function listCursorOf(cursor: string): string {
  if (!isBulkCursor(cursor)) return cursor;
  return encodeCursor(decodeBulkCursor(cursor, { index: 0, atMs: 0 }).range.below);
}

function textOf(cursor: string): string {
  return Buffer.from(cursor, "base64url").toString("latin1");
}
