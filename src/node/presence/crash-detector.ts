// The leader's half of crash detection: it asks every member about workers that own tasks and are not
// attached. Any doubt leaves the worker its lease.
import type { InquiryResult } from "../api/workers/presence-service.js";
import { isExternalWorker } from "../../contract/input/identifiers.js";
import type { WorkerDirectory } from "../../queue/leader/worker-directory.js";
import { IGNORE_WITNESS_MS, NODE_GRACE_MS, WORKER_GRACE_MS } from "../../worker/presence/timing.js";

const ROUND_MS = 100;

export interface CrashDetectorOptions {
  readonly workers: Pick<WorkerDirectory, "get" | "silentForMs">;
  /** Workers that own a running task. */
  readonly owners: () => Iterable<string>;
  readonly members: () => readonly string[];
  /** Never rejects. */
  readonly inquire: (member: string, workerIds: string[]) => Promise<InquiryResult>;
  readonly onCrashed: (workerId: string) => void;
  readonly monotonicMs: () => number;
}

/** One per term of a leader. */
export class CrashDetector {
  readonly #options: CrashDetectorOptions;
  /** Since when every round has found the worker absent. */
  #absentSinceMs = new Map<string, number>();
  /** Members that responded in the previous round. */
  #responders: readonly string[] = [];
  readonly #timer: NodeJS.Timeout;
  #isAsking = false;
  #isStopped = false;

  constructor(options: CrashDetectorOptions) {
    this.#options = options;
    this.#timer = setInterval(() => this.#tick(), ROUND_MS);
  }

  stop(): void {
    this.#isStopped = true;
    clearInterval(this.#timer);
  }

  #tick(): void {
    if (this.#isAsking) return;
    const { owners, workers } = this.#options;
    const suspects = [...owners()].filter((id) => workers.get(id)?.connected !== true);
    if (suspects.length === 0) this.#absentSinceMs.clear();
    else void this.#round(suspects);
  }

  async #round(suspects: string[]): Promise<void> {
    const { workers, members, inquire, onCrashed, monotonicMs } = this.#options;
    const startMs = monotonicMs();
    const asked = members().filter((id) => workers.silentForMs(id, startMs) < IGNORE_WITNESS_MS);
    this.#isAsking = true;
    const results = new Map(
      await Promise.all(asked.map(async (id) => [id, await inquire(id, suspects)] as const)),
    );
    this.#isAsking = false;
    if (this.#isStopped) return;
    const endMs = monotonicMs();
    const before = this.#absentSinceMs;
    this.#absentSinceMs = new Map();
    const responders = asked.filter((id) => results.get(id)?.kind === "answered");
    const hasLostWitness = this.#responders.some((id) => !responders.includes(id));
    this.#responders = responders;
    for (const id of suspects) {
      // A member that is gone cannot report the cover that it gave since the previous round.
      if (hasLostWitness && isExternalWorker(id)) before.delete(id);
      const absentForMs = absenceOf(id, results);
      if (absentForMs === undefined) continue;
      // The responses are not simultaneous: only the time from the end of one round to the start of a
      // later one is known to be free of cover at every member.
      const lastAttachedMs = workers.get(id)?.lastGrantMs ?? -Infinity;
      const sinceMs = Math.max(before.get(id) ?? endMs, endMs - absentForMs, lastAttachedMs);
      this.#absentSinceMs.set(id, sinceMs);
      const graceMs = isExternalWorker(id) ? WORKER_GRACE_MS : NODE_GRACE_MS;
      if (startMs - sinceMs >= graceMs) onCrashed(id);
    }
  }
}

/** Time since the worker's last stream closed; undefined unless the results point to a crash. */
function absenceOf(
  workerId: string,
  results: ReadonlyMap<string, InquiryResult>,
): number | undefined {
  const isNode = !isExternalWorker(workerId);
  if (isNode && results.get(workerId)?.kind !== "not-listening") return undefined;
  let isClosed = false;
  let absentForMs = Infinity;
  for (const result of results.values()) {
    // That member may be covering an external worker. A node relies on its own port instead.
    if (result.kind === "unreachable" && !isNode) return undefined;
    const testimony = result.kind === "answered" ? result.testimonies.get(workerId) : undefined;
    if (testimony === undefined) continue;
    if (testimony.present) return undefined;
    isClosed ||= testimony.closed;
    absentForMs = Math.min(absentForMs, testimony.absentForMs);
  }
  return isClosed ? absentForMs : undefined;
}
