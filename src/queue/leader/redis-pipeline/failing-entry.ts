// Finds a log entry on which the apply script fails even in a rebuilt Redis. Another rebuild cannot help then, so
// Redis is kept at the entry before it, where an operator can recover from it.
import type { CommittedEntry } from "../../state/committed-entry.js";

/** Each try that fails costs a rebuild. */
const RETRY_AFTER_MS = 60_000;

export class FailingEntry {
  /** The entries of the last rejected call. After the rebuild, each gets a call of its own. */
  #suspects: { readonly first: number; readonly last: number } | undefined;
  #found:
    { readonly index: number; readonly reason: string; readonly retryAtMs: number } | undefined;

  /** Describes the entry, until Redis has applied it. */
  get reason(): string | undefined {
    return this.#found?.reason;
  }

  /** How many entries the call that starts at `index` may have. 0 while that entry must not be tried. */
  maxEntriesFrom(index: number): number {
    const { first = 0, last = 0 } = this.#suspects ?? {};
    if (index > last) return Infinity;
    if (index === this.#found?.index && performance.now() < this.#found.retryAtMs) return 0;
    return Math.max(1, first - index);
  }

  recordApplied(index: number): void {
    if (index >= (this.#suspects?.last ?? Infinity)) this.#suspects = this.#found = undefined;
  }

  recordRejection(entries: readonly CommittedEntry[], error: Error): void {
    const [entry] = entries;
    if (entry === undefined) return;
    const { index, batch } = entry;
    const isRepeated = index >= (this.#suspects?.first ?? Infinity);
    this.#suspects = { first: index, last: index + entries.length - 1 };
    if (!isRepeated) return;
    const commands = new Set(
      batch?.commands.map(
        ({ kind }) => (kind?.$case === "operate" ? kind.value.command?.kind : kind)?.$case,
      ),
    );
    const reason =
      `entry ${index} of the log (${[...commands].join(", ") || "no commands"}) fails even in a rebuilt Redis; ` +
      `see "A log entry cannot be applied" in the troubleshooting guide. ${error.message}`;
    this.#found = { index, reason, retryAtMs: performance.now() + RETRY_AFTER_MS };
  }
}
