// Detects a child whose identity a deploy has changed, by adding or changing its key or by moving its call into
// or out of a step. It looks like a new child, so submitting it would run the same work twice.
import { recordedCalls, type RecordedCall } from "./divergence.js";
import { type ChildRequest, type MeshRequests, shortDigest } from "./mesh-requests.js";
import { monotonicMs, startTimer } from "./real-time.js";
import { maxWaitMs } from "./replay.js";
import type { RunState } from "./run-state.js";

const POLL_MS = 100;

export class RenamedChildren {
  readonly #mesh: MeshRequests;
  readonly #run: RunState;
  /** The children that calls of this run have returned. */
  readonly #claimedIds = new Set<string>();
  /** For each task type, the IDs of the existing children, grouped by the digest of their data. */
  readonly #byType = new Map<string, Promise<ReadonlyMap<string, readonly string[]>>>();
  /** The recorded calls that remain to be checked. The last element is a call that this run has not made. */
  #uncheckedCalls: RecordedCall[] | undefined;

  constructor(mesh: MeshRequests, run: RunState) {
    this.#mesh = mesh;
    this.#run = run;
  }

  /** Whether an earlier run progressed further than this one has so far. */
  get isBehindRecord(): boolean {
    if (!this.#mesh.isResumed) return false;
    const recorded = (this.#uncheckedCalls ??= recordedCalls(this.#run.log));
    for (let last = recorded.at(-1); last !== undefined; last = recorded.at(-1)) {
      if (!this.#run.calls.wasCalled(`${last.count} ${last.label}`)) return true;
      recorded.pop();
    }
    return false;
  }

  claim(id: string): void {
    if (this.#mesh.isResumed) this.#claimedIds.add(id);
  }

  /** Whether an existing child has the type and data of this new one, and belongs to no other call. */
  async hasDuplicate({ type, dataJson }: ChildRequest): Promise<boolean> {
    const duplicates = (await this.#existingChildren(type)).get(shortDigest(dataJson)) ?? [];
    // A parallel branch may still claim the duplicate, or catch up with the record.
    const deadlineMs = monotonicMs() + maxWaitMs(0);
    while (this.isBehindRecord && duplicates.some((id) => !this.#claimedIds.has(id))) {
      if (monotonicMs() >= deadlineMs) return true;
      await new Promise<void>((resolve) => startTimer(POLL_MS, resolve));
      this.#mesh.signal.throwIfAborted();
    }
    return false;
  }

  #existingChildren(type: string): Promise<ReadonlyMap<string, readonly string[]>> {
    const existing = this.#byType.get(type) ?? this.#readChildren(type);
    this.#byType.set(type, existing);
    return existing;
  }

  async #readChildren(type: string): Promise<ReadonlyMap<string, readonly string[]>> {
    const byDigest = new Map<string, string[]>();
    try {
      for (const { id, digest } of await this.#mesh.siblings(type)) {
        const ids = byDigest.get(digest) ?? [];
        ids.push(id);
        byDigest.set(digest, ids);
      }
    } catch (error) {
      this.#byType.delete(type);
      throw error;
    }
    return byDigest;
  }
}

export function renamedChildMessage({ type }: ChildRequest): string {
  return (
    `ctx.submit("${type}") could run a child twice: an earlier run submitted the same data with another key, ` +
    "or inside or outside another step. If it is a second child, submit it after the first. " +
    "Otherwise, let such tasks finish on the earlier code"
  );
}
