// The position of a bulk action, as opaque text for clients.
import { InvalidCursor } from "../errors.js";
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

// Repeats a bulk deletion while it makes progress. A task that a relative still needs is skipped, but the same
// pass may later delete the relative. The state of the pass is appended to the page's cursor.

export interface DeletePass {
  /** The cursor within the pass; empty at its start. */
  readonly cursor: string;
  readonly skipped: number;
  /** Whether anything was deleted since the page with the first skip. */
  readonly mayHaveFreed: boolean;
  /** The number of tasks skipped in the previous pass, or 0 in the first pass. */
  readonly previousPassSkipped: number;
}

interface DeletedPage {
  readonly selected: number;
  readonly deleted: number;
  readonly nextCursor: string;
}

const PASS_FORMAT = /^([\w-]*)\.(\d{1,15})\.([01])\.(\d{1,15})$/;

export function decodeDeletePass(text: string): DeletePass {
  const [, cursor = text, skipped = 0, freed, previousSkipped = 0] = PASS_FORMAT.exec(text) ?? [];
  return {
    cursor,
    skipped: Number(skipped),
    mayHaveFreed: freed === "1",
    previousPassSkipped: Number(previousSkipped),
  };
}

/**
 * Returns the client's next cursor, or "" at the end. Each further pass must skip fewer tasks, which guarantees
 * termination.
 */
export function nextDeleteCursor(
  pass: DeletePass,
  { selected, deleted, nextCursor }: DeletedPage,
): string {
  const { previousPassSkipped } = pass;
  const skipped = pass.skipped + selected - deleted;
  if (skipped === 0 && (previousPassSkipped === 0 || nextCursor === "")) return nextCursor;
  const mayHaveFreed = pass.mayHaveFreed || (skipped > 0 && deleted > 0);
  if (nextCursor !== "")
    return [nextCursor, skipped, Number(mayHaveFreed), previousPassSkipped].join(".");
  const shouldRepeat = mayHaveFreed && (previousPassSkipped === 0 || skipped < previousPassSkipped);
  return shouldRepeat ? `.0.0.${skipped}` : "";
}
