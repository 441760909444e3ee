// Rate-limits identical log lines, so that a retry loop cannot bury everything else.
import type { DestinationStream } from "pino";
import { logField } from "./fields.js";

const WINDOW_MS = 10_000;
const COPIES_PER_WINDOW = 5;
/** Bounds the memory of a window. Further distinct lines are written without being counted. */
const MAX_TRACKED_CHARS = 1_000_000;

const TIME_FIELD = /"time":"[^"]*"/;
const TASK_FIELD = `"${logField.taskId}":`;

/**
 * Wraps a stream of pino's JSON lines. Lines are identical if only their time differs. When a window
 * closes, the last dropped copy is written with the number of dropped copies.
 */
export function limitRepeats(stream: DestinationStream): DestinationStream {
  const seen = new Map<string, { readonly copies: number; readonly last: string }>();
  let trackedChars = 0;

  function closeWindow(): void {
    for (const { copies, last } of seen.values()) {
      const dropped = copies - COPIES_PER_WINDOW;
      if (dropped > 0) stream.write(last.replace(/\}\n$/, `,"${logField.repeated}":${dropped}}\n`));
    }
    seen.clear();
    trackedChars = 0;
  }

  function countCopies(line: string): number {
    const key = line.replace(TIME_FIELD, "");
    const copies = (seen.get(key)?.copies ?? 0) + 1;
    if (copies === 1) {
      if (trackedChars + key.length > MAX_TRACKED_CHARS) return copies;
      if (seen.size === 0) setTimeout(closeWindow, WINDOW_MS).unref();
      trackedChars += key.length;
    }
    seen.set(key, { copies, last: line });
    return copies;
  }

  return {
    write(line: string): void {
      // Lines about a task include its handler's output, which must stay complete.
      if (line.includes(TASK_FIELD) || countCopies(line) <= COPIES_PER_WINDOW) stream.write(line);
    },
  };
}
