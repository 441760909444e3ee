// Records the presence streams that workers hold open to this node, as evidence for crash detection.
import type { PresenceWitness } from "../api/workers/presence-service.js";
import type { HoldRequest, Testimony } from "../../gen/mesh/v1/presence_service.js";
import { QueueError, requireThat } from "../../contract/errors.js";
import { isExternalWorker } from "../../contract/input/identifiers.js";
import {
  type Grace,
  HEALTHY_MS,
  LONG_GRACE,
  SHORT_GRACE,
  ATTESTATION_MS,
  WITNESS_COUNT,
} from "../../worker/presence/timing.js";

const MAX_WORKERS = 20_000;
const MAX_STREAMS_PER_WORKER = 64;

interface StreamRecord {
  readonly stream: object;
  readonly slot: number;
  readonly isProxied: boolean;
  /** Whether the worker aborts its tasks under `LONG_GRACE`. */
  readonly hasLongGrace: boolean;
  pingedAtMs: number;
  /**
   * When this node sent the last response that the worker provably received; -Infinity if there is none.
   * The worker can only have seen the stream close after that, however late this node notices.
   */
  confirmedAtMs: number;
  closedAtMs: number | undefined;
}

export class Witness implements PresenceWitness {
  readonly #monotonicMs: () => number;
  /** Workers in the order of their last ping, and their streams in the order of their first. */
  readonly #workers = new Map<string, StreamRecord[]>();

  constructor(monotonicMs: () => number) {
    this.#monotonicMs = monotonicMs;
  }

  onPing(
    { workerId, slot, address, leaving }: HoldRequest,
    stream: object,
    isProxied = false,
  ): void {
    requireThat(slot < WITNESS_COUNT, "slot", `must be 0 to ${WITNESS_COUNT - 1}`);
    if (leaving === true) {
      this.#workers.delete(workerId);
      return;
    }
    const nowMs = this.#monotonicMs();
    this.#evictBefore(nowMs - ATTESTATION_MS);
    if (this.#workers.size >= MAX_WORKERS && !this.#workers.has(workerId)) {
      throw new QueueError("overloaded", `this node witnesses ${MAX_WORKERS} workers: try another`);
    }
    let records = (this.#workers.get(workerId) ?? []).filter(
      ({ pingedAtMs }) => nowMs - pingedAtMs < ATTESTATION_MS,
    );
    const position = records.findIndex((other) => other.stream === stream);
    const existing = records[position];
    if (existing !== undefined) {
      existing.confirmedAtMs = existing.pingedAtMs;
      existing.pingedAtMs = nowMs;
      // Only a second ping replaces earlier streams: a first one may be a late arrival on an abandoned stream.
      records = records.filter((other, index) => index >= position || other.slot !== slot);
    } else if (records.length < MAX_STREAMS_PER_WORKER) {
      records.push({
        stream,
        slot,
        isProxied,
        hasLongGrace: isProxied || (address !== undefined && !isExternalWorker(workerId)),
        pingedAtMs: nowMs,
        confirmedAtMs: -Infinity,
        closedAtMs: undefined,
      });
    } else {
      const message = `the worker opened ${MAX_STREAMS_PER_WORKER} presence streams within ${ATTESTATION_MS} ms: reconnect with backoff`;
      throw new QueueError("overloaded", message);
    }
    this.#workers.delete(workerId);
    this.#workers.set(workerId, records);
  }

  onStreamClosed({ workerId }: Pick<HoldRequest, "workerId">, stream: object): void {
    const record = this.#workers.get(workerId)?.find((other) => other.stream === stream);
    const nowMs = this.#monotonicMs();
    if (record !== undefined && nowMs - record.pingedAtMs <= HEALTHY_MS) record.closedAtMs = nowMs;
  }

  testify(workerId: string): Testimony | undefined {
    const nowMs = this.#monotonicMs();
    let closed = false;
    let closedWithLongGrace = false;
    let absentForMs = Infinity;
    for (const record of this.#workers.get(workerId) ?? []) {
      if (record.closedAtMs === undefined) {
        if (nowMs - record.pingedAtMs >= ATTESTATION_MS) continue;
        return { workerId, present: true, closed: false, absentForMs: 0 };
      }
      const sinceCloseMs = Math.floor(nowMs - record.closedAtMs);
      const isEvidence = ({ reportMs, exposureMs }: Grace): boolean =>
        sinceCloseMs < reportMs && nowMs - record.confirmedAtMs < exposureMs;
      closed ||= !record.isProxied && isEvidence(SHORT_GRACE);
      closedWithLongGrace ||= record.hasLongGrace && isEvidence(LONG_GRACE);
      absentForMs = Math.min(absentForMs, sinceCloseMs);
    }
    if (absentForMs >= LONG_GRACE.reportMs) return undefined;
    return { workerId, present: false, closed, closedWithLongGrace, absentForMs };
  }

  #evictBefore(atMs: number): void {
    for (const [workerId, records] of this.#workers) {
      for (const { pingedAtMs } of records) if (pingedAtMs > atMs) return;
      this.#workers.delete(workerId);
    }
  }
}
