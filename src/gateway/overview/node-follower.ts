// Follows one node's status stream for as long as the node is known. If the stream breaks, it resumes after the
// last event.
import { setTimeout as sleep } from "node:timers/promises";
import { type ClientPool, waitForConnection } from "../../rpc/transport/client-pool.js";
import type {
  NodeHappening,
  NodeStanding,
  WatchNodeResponse,
} from "../../gen/mesh/v1/node_watch.js";
import { messagesOf } from "../../rpc/calls/responses.js";
import { CONNECT_TIMEOUT_MS } from "../../rpc/calls/fixed-limits.js";

/** Delay before reconnecting. */
const RETRY_MS = 500;
/** A node sends a heartbeat at least once a second. */
const SILENT_AFTER_MS = 2_500;
/** A smaller clock offset is ignored, because it includes network latency. */
const MIN_CLOCK_OFFSET_MS = 20;
/** A larger change in the offset means that a clock was adjusted or a process stalled. */
const CLOCK_JUMP_MS = 5_000;

export interface ReceivedEvent {
  readonly nodeId: string;
  readonly event: NodeHappening;
  /** By this process's clock. */
  readonly atMs: number;
}

export interface NodeFollowerOptions {
  readonly id: string;
  readonly address: string;
  readonly pool: ClientPool;
  /** Called for each status update, with the events since the previous one. */
  readonly onUpdate: (events: readonly ReceivedEvent[]) => void;
}

export class NodeFollower {
  readonly #options: NodeFollowerOptions;
  readonly #stopping = new AbortController();
  /** The node's latest status. */
  nodeStatus: NodeStanding | undefined;
  /** Identifies the node process that sent `nodeStatus`. */
  processId = 0;
  #sequence = 0;
  /** Monotonic. */
  #receivedAtMs = performance.now();
  #isConnected = true;
  /** An upper bound on how far this clock is ahead of the node's, because it includes latency. */
  #clockOffsetMs = Number.POSITIVE_INFINITY;

  constructor(options: NodeFollowerOptions) {
    this.#options = options;
    void this.#run(this.#stopping.signal);
  }

  get address(): string {
    return this.#options.address;
  }

  /** How long the node has been silent. Undefined while it is reporting. */
  silentForMs(): number | undefined {
    const silentMs = performance.now() - this.#receivedAtMs;
    return this.#isConnected && silentMs < SILENT_AFTER_MS ? undefined : Math.round(silentMs);
  }

  stop(): void {
    this.#stopping.abort();
  }

  async #run(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      await this.#follow(signal).catch(() => undefined);
      this.#isConnected = false;
      await sleep(RETRY_MS, undefined, { signal }).catch(() => undefined);
    }
  }

  async #follow(signal: AbortSignal): Promise<void> {
    const { pool, address } = this.#options;
    const peer = pool.clientsFor(address);
    if (!(await waitForConnection(peer, Date.now() + CONNECT_TIMEOUT_MS))) return;
    const call = peer.cluster.watchNode({ process: this.processId, after: this.#sequence });
    const cancel = (): void => call.cancel();
    signal.addEventListener("abort", cancel, { once: true });
    if (signal.aborted) cancel();
    try {
      for await (const response of messagesOf(call)) this.#handleResponse(response);
    } finally {
      signal.removeEventListener("abort", cancel);
      call.cancel();
    }
  }

  #handleResponse({
    process,
    standing: nodeStatus,
    happenings: events,
    nowMs,
  }: WatchNodeResponse): void {
    const { id: nodeId, onUpdate } = this.#options;
    // Another node may have taken the address.
    if (nodeStatus !== undefined && nodeStatus.id !== nodeId) {
      this.#options.pool.discard(this.address);
      throw new Error(`${this.address} is not ${nodeId}`);
    }
    this.#receivedAtMs = performance.now();
    this.#isConnected = true;
    const clockOffsetMs = Date.now() - nowMs;
    const isNewProcess = process !== this.processId;
    // A new process restarts its sequence numbers.
    if (isNewProcess) this.#sequence = 0;
    const shouldResetOffset =
      isNewProcess || Math.abs(clockOffsetMs - this.#clockOffsetMs) > CLOCK_JUMP_MS;
    this.#clockOffsetMs = shouldResetOffset
      ? clockOffsetMs
      : Math.min(this.#clockOffsetMs, clockOffsetMs);
    this.processId = process;
    if (nodeStatus === undefined) return;
    this.nodeStatus = nodeStatus;
    this.#sequence = events.at(-1)?.sequence ?? this.#sequence;
    const correctionMs =
      Math.abs(this.#clockOffsetMs) < MIN_CLOCK_OFFSET_MS ? 0 : this.#clockOffsetMs;
    onUpdate(events.map((one) => ({ nodeId, event: one, atMs: one.atMs + correctionMs })));
  }
}
