// A solution of the health checks project: heartbeats that every receiver relays once.
import type { DetectorHost, Message } from "../interfaces/detector.js";

const ROUND_MS = 500;
const MAX_SILENT_ROUNDS = 7;

export class Detector {
  /** Unlike the clock, the round does not advance while this node is frozen. */
  #round = 0;
  readonly #heardInRound = new Map<string, number>();

  constructor(readonly host: DetectorHost) {}

  start(): void {
    this.onTimer();
  }

  onTimer(): void {
    this.#round += 1;
    this.#announce(this.host.id);
    this.host.setTimer("round", ROUND_MS);
  }

  onMessage(from: string, { node }: Message): void {
    this.#heardInRound.set(node, this.#round);
    if (from === node) this.#announce(node);
  }

  suspects(): string[] {
    return this.host.peers.filter(
      (peer) => this.#round - (this.#heardInRound.get(peer) ?? 0) > MAX_SILENT_ROUNDS,
    );
  }

  #announce(node: string): void {
    for (const peer of this.host.peers) {
      if (peer !== node) this.host.send(peer, { type: "alive", node });
    }
  }
}
