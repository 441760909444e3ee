// Measures how far a replica is behind in time. A distance in bytes would mean little without the rate of writes.

/** One sample per second, so a longer lag is reported as this many seconds. */
const MAX_SAMPLES = 3_600;

export class ReplicaLag {
  /** The primary's offsets that the replica has not reached, oldest first. */
  #unreached: { readonly offset: number; readonly atMs: number }[] = [];
  #primaryRunId: string | undefined;

  /** The time from when the primary was first seen at an offset until the replica was last seen to lack it. */
  lagMs = 0;

  update(
    primary: { readonly runId: string; readonly offset: number },
    replica: { readonly offset: number; readonly atMs: number },
    nowMs: number,
  ): void {
    const earlier = primary.runId === this.#primaryRunId ? this.#unreached : [];
    this.#primaryRunId = primary.runId;
    this.#unreached = [...earlier, { offset: primary.offset, atMs: nowMs }]
      .filter(({ offset }) => offset > replica.offset)
      .slice(-MAX_SAMPLES);
    this.lagMs = Math.max(0, replica.atMs - (this.#unreached[0]?.atMs ?? Infinity));
  }
}
