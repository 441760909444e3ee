// Holds this thread's suspended runs that may continue in place when their task is assigned here again.
//
// Most suspended runs are not held. Nothing refers to them, so they are garbage-collected unless a native timer
// or I/O can still resume them.
import { monotonicMs } from "../real-time.js";

/** Beyond these limits a run is dropped, and its task is replayed. */
const MAX_RUNS = 10_000;
const MAX_AGE_MS = 600_000;

interface Entry<Run> {
  readonly fence: number;
  readonly deref: () => Run | undefined;
  readonly atMs: number;
}

export class ResumableRuns<Run extends object> {
  /** By task ID, oldest first. */
  readonly #runs = new Map<string, Entry<Run>>();

  /** Keeps a run that has become active again and is waiting for its task. */
  hold(taskId: string, fence: number, run: Run): void {
    this.#add(taskId, fence, () => run);
  }

  /** Keeps a weak reference to a run, which is continued only if something else keeps it alive. */
  holdWeakly(taskId: string, fence: number, run: Run): void {
    if (this.#runs.get(taskId)?.fence !== fence) this.#add(taskId, fence, weakGetter(run));
  }

  has(taskId: string): boolean {
    return this.#runs.has(taskId);
  }

  take(taskId: string): Run | undefined {
    const entry = this.#runs.get(taskId);
    this.#runs.delete(taskId);
    return entry?.deref();
  }

  #add(taskId: string, fence: number, deref: () => Run | undefined): void {
    if (fence < (this.#runs.get(taskId)?.fence ?? 0)) return;
    const atMs = monotonicMs();
    this.#runs.delete(taskId);
    this.#runs.set(taskId, { fence, deref, atMs });
    for (const [oldest, entry] of this.#runs) {
      if (this.#runs.size <= MAX_RUNS && atMs - entry.atMs < MAX_AGE_MS) break;
      this.#runs.delete(oldest);
    }
  }
}

function weakGetter<Run extends object>(run: Run): () => Run | undefined {
  const reference = new WeakRef(run);
  return () => reference.deref();
}
