// What one node has seen of the presence streams of workers.
import type { PresenceWitness } from "../../api/presence-service.js";
import type { HoldRequest, Testimony } from "../../gen/mesh/v1/presence_service.js";
import { QueueError, requireThat } from "../../queue/errors.js";
import { HEALTHY_MS, TESTIMONY_MS, VOUCH_MS, WITNESSES } from "./timing.js";

const MAX_WORKERS = 20_000;

interface Sighting {
  readonly stream: object;
  readonly pingedAtMs: number;
  /** The ping followed an earlier one in time, so the worker knows that the stream was established. */
  readonly isHealthy: boolean;
  closedAtMs: number | undefined;
}

export class Witness implements PresenceWitness {
  readonly #monotonicMs: () => number;
  /** By worker and slot; the worker with the oldest ping comes first. */
  readonly #workers = new Map<string, Map<number, Sighting>>();

  constructor(monotonicMs: () => number) {
    this.#monotonicMs = monotonicMs;
  }

  pinged({ workerId, slot }: HoldRequest, stream: object): void {
    requireThat(slot < WITNESSES, "slot", `must be 0 to ${WITNESSES - 1}`);
    const nowMs = this.#monotonicMs();
    this.#forgetBefore(nowMs - VOUCH_MS);
    const slots = this.#workers.get(workerId) ?? new Map<number, Sighting>();
    this.#workers.delete(workerId);
    if (this.#workers.size >= MAX_WORKERS) {
      throw new QueueError("overloaded", `this node witnesses ${MAX_WORKERS} workers: try another`);
    }
    const isHealthy = isRecent(slots.get(slot), stream, nowMs);
    slots.set(slot, { stream, pingedAtMs: nowMs, isHealthy, closedAtMs: undefined });
    this.#workers.set(workerId, slots);
  }

  closed({ workerId, slot }: HoldRequest, stream: object): void {
    const sighting = this.#workers.get(workerId)?.get(slot);
    const nowMs = this.#monotonicMs();
    if (sighting !== undefined && isRecent(sighting, stream, nowMs)) sighting.closedAtMs = nowMs;
  }

  testify(workerId: string): Testimony | undefined {
    const nowMs = this.#monotonicMs();
    let closed = false;
    let absentForMs = Infinity;
    for (const sighting of this.#workers.get(workerId)?.values() ?? []) {
      if (sighting.closedAtMs === undefined) {
        if (nowMs - sighting.pingedAtMs >= VOUCH_MS) continue;
        return { workerId, present: true, closed: false, absentForMs: 0 };
      }
      const agoMs = Math.floor(nowMs - sighting.closedAtMs);
      if (agoMs >= TESTIMONY_MS) continue;
      closed ||= sighting.isHealthy;
      absentForMs = Math.min(absentForMs, agoMs);
    }
    return absentForMs === Infinity ? undefined : { workerId, present: false, closed, absentForMs };
  }

  #forgetBefore(atMs: number): void {
    for (const [workerId, slots] of this.#workers) {
      for (const { pingedAtMs } of slots.values()) if (pingedAtMs > atMs) return;
      this.#workers.delete(workerId);
    }
  }
}

function isRecent(sighting: Sighting | undefined, stream: object, nowMs: number): boolean {
  return sighting?.stream === stream && nowMs - sighting.pingedAtMs <= HEALTHY_MS;
}
