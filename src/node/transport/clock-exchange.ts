// Samples the clocks of other nodes. About once a second, a reading is piggybacked on a message to a peer. The
// peer echoes its stamp with its next message, which gives the round-trip time.
import type { ClockReading } from "../../gen/raft/v1/raft.js";
import type { Clocks } from "../../queue/log-time/clocks.js";
import type { ClockSample } from "../../queue/log-time/real-time.js";

/** How often a peer's clock is sampled. */
const SAMPLE_INTERVAL_MS = 1_000;
/** An older round-trip measurement is stale. */
const ROUND_TRIP_MAX_AGE_MS = 3 * SAMPLE_INTERVAL_MS;
/** Outstanding stamps per peer. Older ones are discarded. */
const MAX_OUTSTANDING_STAMPS = 16;
/** Stamps start at a random value in this range, so that they differ from those of the previous process. */
const STAMP_RANGE = 2 ** 48;

interface Peer {
  /** Send times by stamp, oldest first. */
  readonly sent: Map<number, number>;
  stampedAtMs: number;
  /** The peer's newest stamp, not sent back yet. */
  pendingEcho: { readonly stamp: number; readonly atMs: number } | undefined;
  /** The latest measurement, and when it was taken. */
  roundTrip: { readonly ms: number; readonly atMs: number } | undefined;
}

export interface ClockExchangeParts {
  readonly clocks: Clocks;
  /** In [0, 1). */
  readonly random: () => number;
  readonly isMember: (nodeId: string) => boolean;
  readonly onSample: (nodeId: string, sample: ClockSample) => void;
}

export class ClockExchange {
  readonly #parts: ClockExchangeParts;
  /** Bounded by the number of past and present members. */
  readonly #peers = new Map<string, Peer>();
  #stamp: number;

  constructor(parts: ClockExchangeParts) {
    this.#parts = parts;
    this.#stamp = Math.floor(parts.random() * STAMP_RANGE);
  }

  /** The reading to attach to the next messages to a peer, if one is due. */
  nextReading(peerId: string): ClockReading | undefined {
    const { clocks } = this.#parts;
    const nowMs = clocks.monotonicMs();
    const peer = this.#peer(peerId);
    const isDue = nowMs - peer.stampedAtMs >= SAMPLE_INTERVAL_MS;
    const { pendingEcho } = peer;
    if (!isDue && pendingEcho === undefined) return undefined;
    peer.pendingEcho = undefined;
    return {
      wallMs: Math.round(clocks.wallMs()),
      stamp: isDue ? this.#issueStamp(peer, nowMs) : 0,
      echo: pendingEcho?.stamp ?? 0,
      echoHeldMs: pendingEcho === undefined ? 0 : nowMs - pendingEcho.atMs,
    };
  }

  /** Handles a peer's clock reading. */
  receive(peerId: string, { wallMs, stamp, echo, echoHeldMs }: ClockReading): void {
    const { clocks, isMember, onSample } = this.#parts;
    if (!isMember(peerId)) return;
    const nowMs = clocks.monotonicMs();
    const peer = this.#peer(peerId);
    if (stamp !== 0) peer.pendingEcho = { stamp, atMs: nowMs };
    const sentAtMs = peer.sent.get(echo);
    if (sentAtMs === undefined) return;
    peer.sent.delete(echo);
    const roundTripMs = nowMs - sentAtMs - echoHeldMs;
    peer.roundTrip = { ms: roundTripMs, atMs: nowMs };
    onSample(peerId, { wallMs, roundTripMs });
  }

  /** The round-trip time to a peer, or undefined if there is no recent measurement. */
  roundTripMs(peerId: string): number | undefined {
    const roundTrip = this.#peers.get(peerId)?.roundTrip;
    if (roundTrip === undefined) return undefined;
    const ageMs = this.#parts.clocks.monotonicMs() - roundTrip.atMs;
    return ageMs <= ROUND_TRIP_MAX_AGE_MS ? Math.max(0, roundTrip.ms) : undefined;
  }

  #issueStamp(peer: Peer, nowMs: number): number {
    this.#stamp += 1;
    peer.stampedAtMs = nowMs;
    peer.sent.set(this.#stamp, nowMs);
    for (const oldest of peer.sent.keys()) {
      if (peer.sent.size <= MAX_OUTSTANDING_STAMPS) break;
      peer.sent.delete(oldest);
    }
    return this.#stamp;
  }

  #peer(id: string): Peer {
    let peer = this.#peers.get(id);
    if (peer === undefined) {
      peer = {
        sent: new Map(),
        stampedAtMs: -Infinity,
        pendingEcho: undefined,
        roundTrip: undefined,
      };
      this.#peers.set(id, peer);
    }
    return peer;
  }
}
