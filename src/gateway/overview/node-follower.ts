// Follows one node's status stream for as long as the node is known. If the stream breaks, it resumes after the
// last event.
import { setTimeout as pause } from "node:timers/promises";
import { type ClientPool, isConnected } from "../../rpc/transport/client-pool.js";
import type {
  NodeHappening,
  NodeStanding,
  WatchNodeResponse,
} from "../../gen/mesh/v1/node_watch.js";
import { messagesOf } from "../../rpc/calls/responses.js";
import { CONNECT_MS } from "../../rpc/calls/fixed-limits.js";

/** Delay before reconnecting. */
const RETRY_MS = 500;
/** A node sends a heartbeat at least once a second. */
const SILENT_AFTER_MS = 2_500;
/** A smaller clock offset is ignored, because it includes network latency. */
const SAME_CLOCK_MS = 20;
/** A larger change in the offset means that a clock was adjusted or a process stalled. */
const CLOCK_SET_MS = 5_000;

export interface ReceivedEvent {
  readonly nodeId: string;
  readonly happening: NodeHappening;
  /** By this process's clock. */
  readonly atMs: number;
}

export interface NodeFollowerOptions {
  readonly id: string;
  readonly address: string;
  readonly pool: ClientPool;
  /** Called for each status update, with the events since the previous one. */
  readonly onHeard: (happenings: readonly ReceivedEvent[]) => void;
}

export class NodeFollower {
  readonly #options: NodeFollowerOptions;
  readonly #stopping = new AbortController();
  /** The node's latest status. */
  standing: NodeStanding | undefined;
  /** Identifies the node process that sent `standing`. */
  process = 0;
  #sequence = 0;
  /** Monotonic. */
  #heardAtMs = performance.now();
  #isConnected = true;
  /** An upper bound on how far this clock is ahead of the node's, because it includes latency. */
  #aheadMs = Number.POSITIVE_INFINITY;

  constructor(options: NodeFollowerOptions) {
    this.#options = options;
    void this.#run(this.#stopping.signal);
  }

  get address(): string {
    return this.#options.address;
  }

  /** How long the node has been silent. Undefined while it is reporting. */
  silentForMs(): number | undefined {
    const silentMs = performance.now() - this.#heardAtMs;
    return this.#isConnected && silentMs < SILENT_AFTER_MS ? undefined : Math.round(silentMs);
  }

  stop(): void {
    this.#stopping.abort();
  }

  async #run(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      await this.#follow(signal).catch(() => undefined);
      this.#isConnected = false;
      await pause(RETRY_MS, undefined, { signal }).catch(() => undefined);
    }
  }

  async #follow(signal: AbortSignal): Promise<void> {
    const { pool, address } = this.#options;
    const peer = pool.at(address);
    if (!(await isConnected(peer, Date.now() + CONNECT_MS))) return;
    const call = peer.cluster.watchNode({ process: this.process, after: this.#sequence });
    const cancel = (): void => call.cancel();
    signal.addEventListener("abort", cancel, { once: true });
    if (signal.aborted) cancel();
    try {
      for await (const answer of messagesOf(call)) this.#heard(answer);
    } finally {
      signal.removeEventListener("abort", cancel);
      call.cancel();
    }
  }

  #heard({ process, standing, happenings, nowMs }: WatchNodeResponse): void {
    const { id: nodeId, onHeard } = this.#options;
    // Another node may have taken the address.
    if (standing !== undefined && standing.id !== nodeId) {
      throw new Error(`${this.address} is not ${nodeId}`);
    }
    this.#heardAtMs = performance.now();
    this.#isConnected = true;
    const aheadMs = Date.now() - nowMs;
    const isNew = process !== this.process;
    // A new process restarts its sequence numbers.
    if (isNew) this.#sequence = 0;
    const isSet = isNew || Math.abs(aheadMs - this.#aheadMs) > CLOCK_SET_MS;
    this.#aheadMs = isSet ? aheadMs : Math.min(this.#aheadMs, aheadMs);
    this.process = process;
    if (standing === undefined) return;
    this.standing = standing;
    this.#sequence = happenings.at(-1)?.sequence ?? this.#sequence;
    const laterMs = Math.abs(this.#aheadMs) < SAME_CLOCK_MS ? 0 : this.#aheadMs;
    onHeard(happenings.map((one) => ({ nodeId, happening: one, atMs: one.atMs + laterMs })));
  }
}
