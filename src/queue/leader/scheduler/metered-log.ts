// Wraps the log to count the bytes that Redis has not applied yet.
import type { CommandBatch } from "../../../gen/mesh/v1/command.js";
import type { CommandLog, LogProposal } from "./entry-proposer.js";

export class MeteredLog implements CommandLog {
  readonly #log: CommandLog;
  /** The size of each unapplied entry, in log order. Admission control limits the total. */
  readonly #unapplied: { readonly index: number; readonly bytes: number; readonly atMs: number }[] =
    [];
  #unappliedBytes = 0;
  #appliedBytes = 0;

  constructor(log: CommandLog) {
    this.#log = log;
  }

  /** Total size of the proposed entries that Redis has not applied. */
  get unappliedBytes(): number {
    return this.#unappliedBytes;
  }

  /** Log time of the oldest entry that is not in Redis yet. */
  get oldestUnappliedAtMs(): number | undefined {
    return this.#unapplied[0]?.atMs;
  }

  /** Total size of this leader's entries that Redis has applied. */
  get appliedBytes(): number {
    return this.#appliedBytes;
  }

  nextIndex(): number {
    return this.#log.nextIndex();
  }

  writable(): boolean {
    return this.#log.writable();
  }

  propose(data: Uint8Array, batch: CommandBatch): LogProposal {
    const proposal = this.#log.propose(data, batch);
    if (proposal.kind === "accepted") {
      this.#unapplied.push({ index: proposal.index, bytes: data.length, atMs: batch.atMs });
      this.#unappliedBytes += data.length;
    }
    return proposal;
  }

  /** Records that Redis has applied the log up to `index`. */
  redisReached(index: number): void {
    while ((this.#unapplied[0]?.index ?? Infinity) <= index) {
      const bytes = this.#unapplied.shift()?.bytes ?? 0;
      this.#unappliedBytes -= bytes;
      this.#appliedBytes += bytes;
    }
  }
}
