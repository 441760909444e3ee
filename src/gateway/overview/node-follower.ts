// Follows what one node tells of itself, for as long as the node is known: where the stream breaks it is taken
// up again behind the last happening.
import { setTimeout as pause } from "node:timers/promises";
import { type ClientPool, isConnected } from "../../rpc/transport/client-pool.js";
import type {
  NodeHappening,
  NodeStanding,
  WatchNodeResponse,
} from "../../gen/mesh/v1/node_watch.js";
import { messagesOf } from "../../rpc/calls/responses.js";
import { CONNECT_MS } from "../../rpc/calls/fixed-limits.js";

/** Wait before a node is tried again. */
const RETRY_MS = 500;
/** A node tells at least once a second that it lives. */
const SILENT_AFTER_MS = 2_500;
/** Clocks that differ by less are taken as the same: the way takes some of it. */
const SAME_CLOCK_MS = 20;
/** A difference that has changed by more: one of the clocks was set, or a process stood still. */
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
  /** Told of each answer with news, and what happened since the one before. */
  readonly onHeard: (happenings: readonly ReceivedEvent[]) => void;
}

export class NodeFollower {
  readonly #options: NodeFollowerOptions;
  readonly #stopping = new AbortController();
  /** As it said last. */
  standing: NodeStanding | undefined;
  /** Of the node whose standing it is. */
  process = 0;
  #sequence = 0;
  /** Monotonic. */
  #heardAtMs = performance.now();
  #isConnected = true;
  /** How far this clock is ahead of the node's, at most: the way is in it. */
  #aheadMs = Number.POSITIVE_INFINITY;

  constructor(options: NodeFollowerOptions) {
    this.#options = options;
    void this.#run(this.#stopping.signal);
  }

  get address(): string {
    return this.#options.address;
  }

  /** For how long the node is not heard; undefined where it is. */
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
    // It counts from the beginning.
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
