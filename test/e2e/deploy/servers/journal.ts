// Reads the journal in which the applications record their calls and finished tasks.
import { closeSync, existsSync, fstatSync, openSync, readSync } from "node:fs";

/** The applications, as the journal names them. */
export const KINDS = ["native", "BullMQ", "Celery"] as const;
export type Kind = (typeof KINDS)[number];

export interface JournalEntry {
  /** One of `KINDS`, or "control" or "flood" for calls whose tasks do not run. */
  readonly kind: string;
  readonly event: "acknowledged" | "finished" | "failed";
  readonly id: string;
  readonly sentAtMs: number;
  readonly atMs: number;
  readonly error?: string;
}

export class Journal {
  readonly #entries: JournalEntry[] = [];
  #readBytes = 0;

  constructor(readonly file: string) {}

  /** The applications that have not finished any task that was submitted after the given time. */
  idleSince(sinceMs: number): Kind[] {
    return KINDS.filter((kind) => this.resumedAfterMs(kind, sinceMs) === Infinity);
  }

  /** The time from `sinceMs` until an application finishes a task that it has submitted since then. */
  resumedAfterMs(kind: Kind, sinceMs: number): number {
    const isNew = (entry: JournalEntry) => entry.kind === kind && entry.sentAtMs > sinceMs;
    return (this.#events("finished").find(isNew)?.atMs ?? Infinity) - sinceMs;
  }

  /** The longest time between `fromMs` and `toMs` in which no task of an application finished. */
  longestPauseMs(kind: Kind, fromMs: number, toMs: number): number {
    const timesMs = this.#events("finished")
      .filter((entry) => entry.kind === kind && entry.atMs > fromMs && entry.atMs < toMs)
      .map(({ atMs }) => atMs)
      .sort((a, b) => a - b);
    return [...timesMs, toMs].reduce(
      (longestMs, atMs, at) => Math.max(longestMs, atMs - (timesMs[at - 1] ?? fromMs)),
      0,
    );
  }

  /** The tasks that were acknowledged before the given time, and have not finished. */
  unfinished(beforeMs: number): JournalEntry[] {
    const acknowledged = this.#events("acknowledged").filter(({ atMs }) => atMs < beforeMs);
    const finished = new Set(this.#events("finished").map(({ id }) => id));
    return acknowledged.filter(({ id }) => !finished.has(id));
  }

  /** The calls that have failed since the given time. */
  failedSince(sinceMs: number): JournalEntry[] {
    return this.#events("failed").filter(({ atMs }) => atMs >= sinceMs);
  }

  #events(event: JournalEntry["event"]): JournalEntry[] {
    this.#readNewLines();
    return this.#entries.filter((entry) => entry.event === event);
  }

  #readNewLines(): void {
    if (!existsSync(this.file)) return;
    const descriptor = openSync(this.file, "r");
    const bytes = Buffer.alloc(fstatSync(descriptor).size - this.#readBytes);
    readSync(descriptor, bytes, { position: this.#readBytes });
    closeSync(descriptor);
    const complete = bytes.subarray(0, bytes.lastIndexOf("\n") + 1);
    this.#readBytes += complete.length;
    for (const line of complete.toString().split("\n").slice(0, -1))
      this.#entries.push(JSON.parse(line) as JournalEntry);
  }
}
