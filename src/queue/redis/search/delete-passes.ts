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
