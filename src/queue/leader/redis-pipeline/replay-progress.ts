// Describes a rebuild of Redis, or a long replay of the log into it. The percentage is the share of the mesh's
// stored data that Redis holds, so a leader that takes over in the middle continues with about the same figure.
import { ProgressEstimate } from "../../../platform/timers/progress-estimate.js";

/** A longer time is shown in minutes. */
const MAX_SHOWN_SECONDS = 120;

export interface SizedLog {
  /** Last entry that is committed and applied to the assignment table. */
  appliedIndex(): number;
  /** Size of the entries in [from, to) that the log holds. */
  sizeBytes(from: number, to: number): number;
}

/** Both are 0 if there is no snapshot, in which case the log is complete. */
export interface SnapshotExtent {
  readonly index: number;
  readonly sizeBytes: number;
}

export const NO_SNAPSHOT: SnapshotExtent = { index: 0, sizeBytes: 0 };

export interface Replay {
  readonly kind: "rebuild" | "catch-up";
  readonly cause: string;
  readonly snapshot: SnapshotExtent;
  /** The log is replayed after this entry. */
  readonly afterIndex: number;
}

export class ReplayProgress {
  readonly cause: string;
  /** The end of the log when the replay began. */
  readonly targetIndex: number;
  readonly #log: SizedLog;
  readonly #replay: Replay;
  /** The size of the snapshot and the log up to `targetIndex`. */
  readonly #workBytes: number;
  readonly #estimate = new ProgressEstimate();
  #index = 0;
  #fraction = 0;

  constructor(log: SizedLog, replay: Replay) {
    const { snapshot, afterIndex } = replay;
    this.cause = replay.cause;
    this.targetIndex = log.appliedIndex();
    this.#log = log;
    this.#replay = replay;
    this.#workBytes = Math.max(
      snapshot.sizeBytes + this.#bytesAfter(snapshot.index),
      this.#bytesAfter(afterIndex),
    );
  }

  /** The status while the snapshot is loaded, of which Redis has `loadedFraction`. */
  describeLoad(loadedFraction: number, nowMs: number): string {
    const { index, sizeBytes } = this.#replay.snapshot;
    const snapshotBytes = sizeBytes * (1 - loadedFraction);
    return this.#describe(snapshotBytes + this.#bytesAfter(index), nowMs);
  }

  /** The status once Redis has applied the log up to `index`. */
  describeReplay(index: number, nowMs: number): string {
    // Redis has lost writes again.
    if (index < this.#index) this.#fraction = 0;
    this.#index = index;
    return this.#describe(this.#bytesAfter(index), nowMs);
  }

  #describe(remainingBytes: number, nowMs: number): string {
    const totalBytes = Math.max(1, this.#workBytes + this.#bytesAfter(this.targetIndex));
    // New entries add to the work, but a figure that falls would look like a restart.
    this.#fraction = Math.max(this.#fraction, 1 - remainingBytes / totalBytes);
    const percent = Math.min(99, Math.floor(100 * this.#fraction));
    const leftMs = this.#estimate.update(this.#fraction, nowMs);
    const left = leftMs === undefined ? "" : `, about ${formatTimeLeft(leftMs)} left`;
    const action =
      this.#replay.kind === "rebuild"
        ? "rebuilding Redis from the log"
        : "replaying the log into Redis";
    return `${action}: ${percent}%${left}; cause: ${this.cause}`;
  }

  #bytesAfter(index: number): number {
    return this.#log.sizeBytes(index + 1, this.#log.appliedIndex() + 1);
  }
}

function formatTimeLeft(ms: number): string {
  const seconds = Math.max(1, Math.round(ms / 1_000));
  return seconds <= MAX_SHOWN_SECONDS ? `${seconds} s` : `${Math.round(seconds / 60)} min`;
}
