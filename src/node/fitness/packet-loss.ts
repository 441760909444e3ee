// Detects links that lose many packets. They pass enough heartbeats for Raft and Sentinel, while work crawls. TCP hides
// the loss, except in a handshake: a lost SYN is resent only after a second, and the peer's kernel responds even if its
// process is busy. A burst of connections therefore measures the network alone.
import { type HostPort, parseHostPort } from "../../contract/input/host-port.js";
import { dial } from "../../platform/network/dial.js";

const BURST_SIZE = 24;
/** Shorter than the first retransmission of a SYN. */
const HANDSHAKE_TIMEOUT_MS = 800;
const COUNTED_BURSTS = 5;
/**
 * A link is lossy if it fails this many more handshakes than a multiple of the best link's failures, so that loss on all
 * links blames none. One burst shows that for a link that loses 30% of its packets, and two for 10%.
 */
const EXCESS_FAILURES = 8;
const TIMES_THE_BEST = 3;
/** Overload also delays messages, and must not cause constant bursts. */
const PAUSE_AFTER_CLEAN_MS = 3_000;
const BURST_PAUSE_MS = 200;

export class PacketLoss {
  readonly #connects: (target: HostPort) => Promise<boolean>;
  readonly #monotonicMs: () => number;
  /** The failed handshakes by peer, since the last burst without any. Oldest first. */
  #bursts: readonly ReadonlyMap<string, number>[] = [];
  #notBeforeMs = 0;

  /** @param connects resolves with whether a handshake got a response in time */
  constructor(monotonicMs: () => number, connects = connectsInTime) {
    this.#monotonicMs = monotonicMs;
    this.#connects = connects;
  }

  /** The peers to which many packets are lost. A peer that cannot be reached at all is not one of them. */
  get lossyPeers(): string[] {
    const ids = [...(this.#bursts.at(-1)?.keys() ?? [])];
    const failuresOf = (id: string): number =>
      this.#bursts.reduce((sum, burst) => sum + (burst.get(id) ?? 0), 0);
    const best = ids.length > 1 ? Math.min(...ids.map(failuresOf)) : 0;
    return ids.filter((id) => failuresOf(id) >= TIMES_THE_BEST * best + EXCESS_FAILURES);
  }

  /**
   * Measures the links, unless that has just been done. A working mesh sends no probes.
   * @param peers host:port by node ID
   * @param isSuspect whether a message has been late
   */
  async check(peers: ReadonlyMap<string, string>, isSuspect: boolean): Promise<void> {
    const nowMs = this.#monotonicMs();
    if (!(isSuspect || this.#bursts.length > 0) || nowMs < this.#notBeforeMs) return;
    this.#notBeforeMs = Infinity;
    const results = [...peers].map(
      async ([id, address]) => [id, await this.#failuresAt(parseHostPort(address))] as const,
    );
    const burst = new Map((await Promise.all(results)).filter(([, count]) => count < BURST_SIZE));
    const isClean = [...burst.values()].every((count) => count === 0);
    this.#bursts = isClean ? [] : [...this.#bursts, burst].slice(-COUNTED_BURSTS);
    this.#notBeforeMs = this.#monotonicMs() + (isClean ? PAUSE_AFTER_CLEAN_MS : BURST_PAUSE_MS);
  }

  async #failuresAt(target: HostPort | undefined): Promise<number> {
    if (target === undefined) return 0;
    const burst = Array.from({ length: BURST_SIZE }, () => this.#connects(target));
    return (await Promise.all(burst)).filter((isInTime) => !isInTime).length;
  }
}

/** A refusal is a response too. */
function connectsInTime(target: HostPort): Promise<boolean> {
  return dial(target, {
    handshake: (socket) => Promise.resolve(Boolean(socket.destroy())),
    timeoutMs: HANDSHAKE_TIMEOUT_MS,
    ref: false,
  }).catch((error: unknown) => (error as NodeJS.ErrnoException).code === "ECONNREFUSED");
}
