// Simulates a network that drops, delays, duplicates and reorders opaque packets, and cuts links in one
// direction.
import { US_PER_MS, type EventQueue } from "./event-queue.js";
import type { Prng } from "./prng.js";

/** Fault rates and delays. A healthy network drops nothing and has little delay. */
export interface NetworkConditions {
  readonly lossProbability: number;
  readonly duplicateProbability: number;
  readonly minDelayUs: number;
  /** Mean of the exponential part of the delay, which reorders packets. */
  readonly meanJitterUs: number;
  /** Probability of a long delay, such as from a full buffer on the path. */
  readonly stragglerProbability: number;
  readonly meanStragglerDelayUs: number;
}

export const HEALTHY_NETWORK: NetworkConditions = {
  lossProbability: 0,
  duplicateProbability: 0,
  minDelayUs: US_PER_MS / 2,
  meanJitterUs: US_PER_MS / 2,
  stragglerProbability: 0,
  meanStragglerDelayUs: 0,
};

/** Further packets are dropped, as with a full socket buffer. */
const MAX_IN_FLIGHT_PER_LINK = 4_096;

class Link {
  cuts = 0;
  inFlight = 0;
}

/** Number of packets kept for replay. Some of them are very old. */
const MAX_RECORDED = 300;
const RECORD_PROBABILITY = 0.2;

export class Network<Packet> {
  readonly #events: EventQueue;
  readonly #prng: Prng;
  readonly #deliver: (from: string, to: string, packet: Packet) => void;
  conditions: NetworkConditions = HEALTHY_NETWORK;
  /** Whether packets are kept for {@link replay}. */
  recordsPackets = false;
  readonly #recorded: { from: string; to: string; packet: Packet }[] = [];
  /** Packet counts by outcome. */
  readonly counts = { sent: 0, lost: 0, duplicated: 0, delivered: 0 };
  readonly #links = new Map<string, Map<string, Link>>();

  constructor(
    events: EventQueue,
    prng: Prng,
    deliver: (from: string, to: string, packet: Packet) => void,
  ) {
    this.#events = events;
    this.#prng = prng;
    this.#deliver = deliver;
  }

  send(from: string, to: string, packet: Packet): void {
    this.counts.sent += 1;
    const link = this.#link(from, to);
    if (this.recordsPackets && this.#prng.chance(RECORD_PROBABILITY)) {
      const slot = Math.min(this.#prng.below(MAX_RECORDED), this.#recorded.length);
      this.#recorded[slot] = { from, to, packet };
    }
    if (link.cuts > 0 || this.#prng.chance(this.conditions.lossProbability)) {
      this.counts.lost += 1;
      return;
    }
    this.#transmit(link, from, to, packet);
    if (this.#prng.chance(this.conditions.duplicateProbability)) {
      this.counts.duplicated += 1;
      this.#transmit(link, from, to, packet);
    }
  }

  /** Resends an earlier packet, whether or not it was delivered. */
  replay(): void {
    const old = this.#prng.pick(this.#recorded);
    if (old === undefined) return;
    this.counts.duplicated += 1;
    this.#transmit(this.#link(old.from, old.to), old.from, old.to, old.packet);
  }

  /**
   * Cuts the link in one direction until the returned function is called. Packets in flight are also lost. Cuts
   * of the same link nest.
   */
  cut(from: string, to: string): () => void {
    const link = this.#link(from, to);
    let isCut = true;
    link.cuts += 1;
    return () => {
      if (isCut) link.cuts -= 1;
      isCut = false;
    };
  }

  /** Cuts every link between two groups, and returns a function that restores them. */
  separate(left: readonly string[], right: readonly string[]): () => void {
    const repairs = left.flatMap((a) => right.flatMap((b) => [this.cut(a, b), this.cut(b, a)]));
    return () => {
      for (const repair of repairs) repair();
    };
  }

  isCut(from: string, to: string): boolean {
    return this.#link(from, to).cuts > 0;
  }

  #transmit(link: Link, from: string, to: string, packet: Packet): void {
    if (link.inFlight >= MAX_IN_FLIGHT_PER_LINK) {
      this.counts.lost += 1;
      return;
    }
    const { minDelayUs, meanJitterUs, stragglerProbability, meanStragglerDelayUs } =
      this.conditions;
    let delayUs = minDelayUs + this.#prng.exponential(meanJitterUs);
    if (this.#prng.chance(stragglerProbability)) {
      delayUs += this.#prng.exponential(meanStragglerDelayUs);
    }
    link.inFlight += 1;
    this.#events.after(delayUs, () => {
      link.inFlight -= 1;
      if (link.cuts > 0) {
        this.counts.lost += 1;
        return;
      }
      this.counts.delivered += 1;
      this.#deliver(from, to, packet);
    });
  }

  #link(from: string, to: string): Link {
    let row = this.#links.get(from);
    if (row === undefined) {
      row = new Map();
      this.#links.set(from, row);
    }
    let link = row.get(to);
    if (link === undefined) {
      link = new Link();
      row.set(to, link);
    }
    return link;
  }
}
