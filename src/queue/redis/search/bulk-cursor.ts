// The position of a bulk action, as opaque text for clients.
import { InvalidCursor } from "../errors.js";
import { decodeDeletePass } from "./delete-passes.js";
import { FULL_RANGE, type SequenceRange } from "./sequence-index.js";
import { decodeCursor, encodeCursor } from "./task-list.js";

export interface BulkCursor {
  /** The sequences that have not been processed yet. */
  readonly range: SequenceRange;
  /** The log time of the first page. Tasks that finished later are not selected. */
  readonly startedAtMs: number;
  /** A plan in the leader's memory. If it has been evicted or lost, the range is planned again. */
  readonly plan?: { readonly id: number; readonly offset: number } | undefined;
}

const FORMAT = /^2(:[0-9]{1,16}){5}$/;

export function encodeBulkCursor({ range, startedAtMs, plan }: BulkCursor): string {
  const { id = 0, offset = 0 } = plan ?? {};
  const numbers = [2, range.above + 1, range.below, startedAtMs, id, offset];
  return Buffer.from(numbers.join(":")).toString("base64url");
}

/**
 * An empty cursor, or the list cursor of a dry run, starts a new action at `nowMs`.
 * @throws InvalidCursor
 */
export function decodeBulkCursor(cursor: string, nowMs: number): BulkCursor {
  if (cursor === "") return { range: FULL_RANGE, startedAtMs: nowMs };
  if (!FORMAT.test(textOf(cursor))) {
    return { range: { ...FULL_RANGE, below: decodeCursor(cursor) }, startedAtMs: nowMs };
  }
  const numbers = textOf(cursor).split(":").map(Number);
  const [, from = 0, below = 0, startedAtMs = 0, id = 0, offset = 0] = numbers;
  const plan = id === 0 ? undefined : { id, offset };
  const decoded = { range: { above: from - 1, below }, startedAtMs, plan };
  if (encodeBulkCursor(decoded) !== cursor) throw new InvalidCursor();
  return decoded;
}

/**
 * The list cursor from which a dry run counts the rest of an action.
 * @throws InvalidCursor
 */
export function listCursorOf(clientCursor: string): string {
  const { cursor } = decodeDeletePass(clientCursor);
  return cursor && encodeCursor(decodeBulkCursor(cursor, 0).range.below);
}

function textOf(cursor: string): string {
  return Buffer.from(cursor, "base64url").toString("latin1");
}
