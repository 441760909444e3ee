// Tracks when each worker was last available, and writes the arrivals and departures of external workers to the log.
import { declaredQueuesOf } from "../../balancing/home-queues.js";
import { isExternalWorker } from "../../../contract/input/identifiers.js";
import { FALLBACK_TYPE } from "../../../contract/worker-protocol.js";
import { Departure, type WorkerRecord } from "../../../gen/mesh/v1/attention.js";
import type { Candidate } from "../../balancing/policy.js";
import type { Scheduler } from "../components.js";
import type { ResolvedLeaderParts } from "../leader-parts.js";
import type { AttachedWorker } from "../scheduler/worker-directory.js";

/** How long the workers of an earlier leader have to reconnect. */
export const RECONNECT_GRACE_MS = 10_000;
const MAX_RECORDED_TYPES = 100;
const MAX_RECORDS_PER_COMMAND = 20;

export interface Availability {
  readonly worker: Pick<Candidate, "hello" | "isFallbackFor">;
  /** When it was last available, in log time. */
  availableAtMs: number;
}

interface TrackedWorker extends Availability {
  readonly worker: AttachedWorker;
  readonly throttledUntilMs: number;
}

type RosterParts = Pick<ResolvedLeaderParts, "workerTable" | "table" | "now"> & {
  readonly workers: Scheduler["workers"];
  readonly proposer: Pick<Scheduler["proposer"], "command">;
};

export class WorkerRoster {
  readonly termStartMs: number;
  readonly #parts: RosterParts;
  /** The directory's workers, and those whose departure is not committed yet. */
  readonly #tracked = new Map<string, TrackedWorker>();
  #isProposing = false;

  constructor(parts: RosterParts) {
    this.#parts = parts;
    this.termStartMs = parts.now();
  }

  /** Call it after each hello. */
  track(worker: AttachedWorker): void {
    const nowMs = this.#parts.now();
    const { availableAtMs = nowMs } = this.#tracked.get(worker.id) ?? {};
    const tracked = {
      worker,
      availableAtMs,
      throttledUntilMs: nowMs + (worker.hello.throttledMs ?? 0),
    };
    if (this.#isAvailable(tracked, nowMs)) tracked.availableAtMs = nowMs;
    this.#tracked.set(worker.id, tracked);
  }

  /** The workers that take tasks now, or will once they have capacity. */
  available(): AttachedWorker[] {
    const nowMs = this.#parts.now();
    return [...this.#tracked.values()]
      .filter((one) => this.#isAvailable(one, nowMs))
      .map(({ worker }) => worker);
  }

  /** The current and departed workers that were available after a time. */
  availableAfter(afterMs: number): Availability[] {
    const { workerTable, now } = this.#parts;
    const assumedUntilMs = Math.min(now(), this.termStartMs + RECONNECT_GRACE_MS);
    const recorded = (workerTable?.toSnapshot() ?? [])
      .filter(({ id }) => !this.#tracked.has(id))
      .map(({ types, queues, labels, departure, availableAtMs }) => ({
        worker: {
          hello: { types, queues, labels, heldTypes: [], concurrency: 0 },
          isFallbackFor: () => types.includes(FALLBACK_TYPE),
        },
        availableAtMs: departure === Departure.UNSPECIFIED ? assumedUntilMs : availableAtMs,
      }));
    return [...this.#tracked.values(), ...recorded].filter((one) => one.availableAtMs > afterMs);
  }

  /** Proposes the differences between the directory and the replicated table. */
  sweep(): void {
    const { workers, table, proposer, now, workerTable: recorded } = this.#parts;
    const nowMs = Math.floor(now());
    const records: WorkerRecord[] = [];
    for (const [id, tracked] of this.#tracked) {
      if (this.#isAvailable(tracked, nowMs)) tracked.availableAtMs = nowMs;
      if (!isExternalWorker(id) || this.#isProposing) continue;
      const hasLeft = workers.hasLeft(id);
      if (recorded?.[hasLeft ? "departed" : "attached"].has(id) === false)
        records.push(this.#recordOf(tracked, hasLeft ? nowMs : 0));
      else if (hasLeft) this.#tracked.delete(id);
    }
    const availableAtMs = Math.floor(this.termStartMs);
    for (const [id, record] of recorded?.attached ?? []) {
      if (nowMs < availableAtMs + RECONNECT_GRACE_MS) break;
      if (this.#tracked.has(id) || table.countOfNode(id) > 0) continue;
      const departure = workers.isShuttingDown(id) ? Departure.STOPPED : Departure.MISSING;
      records.push({ ...record, departure, leftAtMs: nowMs, availableAtMs });
    }
    if (records.length === 0 || this.#isProposing) return;
    this.#isProposing = true;
    const onSettled = (): void => void (this.#isProposing = false);
    const value = { workers: records.slice(0, MAX_RECORDS_PER_COMMAND) };
    proposer.command({ $case: "recordWorkers", value }).then(onSettled, onSettled);
  }

  /** A BullMQ worker also pauses while it is busy or waits for its rate limiter. */
  #isAvailable({ worker, throttledUntilMs }: TrackedWorker, nowMs: number): boolean {
    const state = this.#parts.workers.stateOf(worker);
    if (state === "paused") return worker.running > 0 || nowMs < throttledUntilMs;
    return state === "active" || state === "joining";
  }

  /** @param leftAtMs 0 if it is attached */
  #recordOf({ worker, availableAtMs }: TrackedWorker, leftAtMs: number): WorkerRecord {
    const { nodeId: id, host, pid, queues, labels } = worker.hello;
    const types = worker.hello.types.slice(0, MAX_RECORDED_TYPES);
    if (types.length < worker.hello.types.length) types.push(FALLBACK_TYPE);
    const loss = worker.stalled ? Departure.UNRESPONSIVE : Departure.DISCONNECTED;
    const cause = this.#parts.workers.isDraining(worker) ? Departure.STOPPED : loss;
    const departure = leftAtMs === 0 ? Departure.UNSPECIFIED : cause;
    const times = { leftAtMs, availableAtMs: Math.floor(availableAtMs) };
    const homeQueues = declaredQueuesOf(worker.hello);
    return { id, host, pid, types, queues, homeQueues, labels, departure, ...times };
  }
}
