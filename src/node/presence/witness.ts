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
  VOUCH_MS,
  WITNESSES,
} from "../../worker/presence/timing.js";

const MAX_WORKERS = 20_000;
const MAX_STREAMS_PER_WORKER = 64;

interface Sighting {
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
  readonly #workers = new Map<string, Sighting[]>();

  constructor(monotonicMs: () => number) {
    this.#monotonicMs = monotonicMs;
  }

  pinged({ workerId, slot, address }: HoldRequest, stream: object, isProxied = false): void {
    requireThat(slot < WITNESSES, "slot", `must be 0 to ${WITNESSES - 1}`);
    const nowMs = this.#monotonicMs();
    this.#forgetBefore(nowMs - VOUCH_MS);
    if (this.#workers.size >= MAX_WORKERS && !this.#workers.has(workerId)) {
      throw new QueueError("overloaded", `this node witnesses ${MAX_WORKERS} workers: try another`);
    }
    let sightings = (this.#workers.get(workerId) ?? []).filter(
      ({ pingedAtMs }) => nowMs - pingedAtMs < VOUCH_MS,
    );
    const position = sightings.findIndex((one) => one.stream === stream);
    const known = sightings[position];
    if (known !== undefined) {
      known.confirmedAtMs = known.pingedAtMs;
      known.pingedAtMs = nowMs;
      // Only a second ping replaces earlier streams: a first one may be a late arrival on an abandoned stream.
      sightings = sightings.filter((one, at) => at >= position || one.slot !== slot);
    } else if (sightings.length < MAX_STREAMS_PER_WORKER) {
      sightings.push({
        stream,
        slot,
        isProxied,
        hasLongGrace: isProxied || (address !== undefined && !isExternalWorker(workerId)),
        pingedAtMs: nowMs,
        confirmedAtMs: -Infinity,
        closedAtMs: undefined,
      });
    } else {
      const message = `the worker opened ${MAX_STREAMS_PER_WORKER} presence streams within ${VOUCH_MS} ms: reconnect with backoff`;
      throw new QueueError("overloaded", message);
    }
    this.#workers.delete(workerId);
    this.#workers.set(workerId, sightings);
  }

  closed({ workerId }: HoldRequest, stream: object): void {
    const sighting = this.#workers.get(workerId)?.find((one) => one.stream === stream);
    const nowMs = this.#monotonicMs();
    if (sighting !== undefined && nowMs - sighting.pingedAtMs <= HEALTHY_MS)
      sighting.closedAtMs = nowMs;
  }

  testify(workerId: string): Testimony | undefined {
    const nowMs = this.#monotonicMs();
    let closed = false;
    let closedWithLongGrace = false;
    let absentForMs = Infinity;
    for (const sighting of this.#workers.get(workerId) ?? []) {
      if (sighting.closedAtMs === undefined) {
        if (nowMs - sighting.pingedAtMs >= VOUCH_MS) continue;
        return { workerId, present: true, closed: false, absentForMs: 0 };
      }
      const agoMs = Math.floor(nowMs - sighting.closedAtMs);
      const isEvidence = ({ testimonyMs, exposureMs }: Grace): boolean =>
        agoMs < testimonyMs && nowMs - sighting.confirmedAtMs < exposureMs;
      closed ||= !sighting.isProxied && isEvidence(SHORT_GRACE);
      closedWithLongGrace ||= sighting.hasLongGrace && isEvidence(LONG_GRACE);
      absentForMs = Math.min(absentForMs, agoMs);
    }
    if (absentForMs >= LONG_GRACE.testimonyMs) return undefined;
    return { workerId, present: false, closed, closedWithLongGrace, absentForMs };
  }

  #forgetBefore(atMs: number): void {
    for (const [workerId, sightings] of this.#workers) {
      for (const { pingedAtMs } of sightings) if (pingedAtMs > atMs) return;
      this.#workers.delete(workerId);
    }
  }
}
