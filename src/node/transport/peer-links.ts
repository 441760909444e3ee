// Sends Raft messages to other nodes, on one long-lived stream per peer. Links support fault injection. A
// message that cannot be sent immediately is dropped, and Raft resends it.
import { type ChannelCredentials, type ClientDuplexStream, credentials } from "@grpc/grpc-js";
import {
  type Caller,
  identityInterceptors,
  successorOf,
} from "../../rpc/transport/caller-identity.js";
import { NODE_CHANNEL_OPTIONS } from "../../rpc/transport/channel-options.js";
import {
  type ClockReading,
  type ExchangeRequest,
  type ExchangeResponse,
  type Introduction,
  RaftServiceClient,
} from "../../gen/raft/v1/raft.js";
import type { FitnessReport } from "../../gen/mesh/v1/fitness.js";
import type { Message } from "../../raft/index.js";
import { EXPECTED_NODE } from "../../security/tls/grpc-credentials.js";
import { encodeExchange } from "./raft-codec.js";

/** Limit on the messages queued for a slow peer. Further ones are dropped. */
const MAX_QUEUED_BYTES = 32 * 1024 * 1024;
/** A broken link is retried immediately, then with exponential backoff between these limits. */
const RECONNECT_MIN_MS = 50;
const RECONNECT_MAX_MS = 1_000;
/** gRPC keeps only the text of the system error. */
const CONNECTION_REFUSED = "ECONNREFUSED";

export interface PeerLinksOptions {
  readonly meshId: string;
  /** Identifies this node's mesh on each stream. By default, only the messages do. */
  readonly caller?: Caller | undefined;
  /** A member's current incarnation, so that an earlier one rejects its messages. Default: any. */
  readonly incarnationOf?: (nodeId: string) => number;
  /** This node's introduction, sent on each stream. */
  readonly self: Introduction;
  /** A member's current address. */
  readonly addressOf: (nodeId: string) => string | undefined;
  /** Called when the messages in flight to a peer are lost. */
  readonly onUnreachable: (nodeId: string) => void;
  /** Called when nothing listens at a peer's address, so its process has probably exited. */
  readonly onExited: (nodeId: string) => void;
  /** Called when a peer belongs to a mesh that replaced this one in a disaster recovery. */
  readonly onSuperseded?: ((meshId: string) => void) | undefined;
  /** Default: no TLS. */
  readonly credentials?: ChannelCredentials | undefined;
  /** Applies injected loss and duplication to the messages for a peer. Default: none. */
  readonly applyFaults?:
    ((nodeId: string, messages: readonly Message[]) => readonly Message[]) | undefined;
  /** The clock reading to attach to the next messages to a peer. Default: none. */
  readonly clockFor?: (nodeId: string) => ClockReading | undefined;
  /** Sent with every request; see `RaftNode.loopDelayMs`. */
  readonly loopDelayMs?: () => number;
  /** This node's latest report. A stream that starts without one tells the peer that none will follow. */
  readonly fitness?: () => FitnessReport;
}

export interface LinkStatus {
  readonly to: string;
  readonly connected: boolean;
  readonly sentMessages: number;
  readonly droppedMessages: number;
}

export class PeerLinks {
  readonly #options: PeerLinksOptions;
  readonly #links = new Map<string, PeerLink>();

  constructor(options: PeerLinksOptions) {
    this.#options = options;
  }

  /** Sends messages to their peers in order. A broken link drops them, which Raft tolerates. */
  send(messages: readonly Message[]): void {
    const byPeer = new Map<string, Message[]>();
    for (const message of messages) {
      const batch = byPeer.get(message.to);
      if (batch === undefined) byPeer.set(message.to, [message]);
      else batch.push(message);
    }
    for (const [peer, batch] of byPeer) this.#link(peer).send(batch);
  }

  /** Announces this node's address to peers, even if it has no messages for them. */
  introduce(peers: Iterable<string>): void {
    for (const peer of peers) if (peer !== this.#options.self.nodeId) this.#link(peer).introduce();
  }

  /** Sends `loopDelayMs` on every open stream, without waiting for a message. */
  announceDelay(): void {
    for (const link of this.#links.values()) link.announceDelay();
  }

  /** Sends this node's fitness report to peers. */
  sendFitness(peers: readonly string[]): void {
    for (const peer of peers) this.#link(peer).sendFitness();
  }

  /** The peer has just contacted this node, so reconnect to it without waiting for the backoff. */
  retryNow(peer: string): void {
    this.#links.get(peer)?.retryNow();
  }

  /** The state and counters of every link. */
  status(): readonly LinkStatus[] {
    return [...this.#links.values()].map((link) => link.status());
  }

  /** Whether the stream to a node is known to be up. */
  isConnected(nodeId: string): boolean {
    return this.#links.get(nodeId)?.status().connected ?? false;
  }

  /** Closes every stream, and drops queued messages. */
  close(): void {
    for (const link of this.#links.values()) link.close();
    this.#links.clear();
  }

  #link(peer: string): PeerLink {
    let link = this.#links.get(peer);
    if (link === undefined) {
      link = new PeerLink(peer, this.#options);
      this.#links.set(peer, link);
    }
    return link;
  }
}

class PeerLink {
  readonly #peer: string;
  readonly #options: PeerLinksOptions;
  #stream: ClientDuplexStream<ExchangeRequest, ExchangeResponse> | undefined;
  /** The stream on which this node has introduced itself. */
  #introducedOn: ClientDuplexStream<ExchangeRequest, ExchangeResponse> | undefined;
  #client: RaftServiceClient | undefined;
  #address: string | undefined;
  #isConnected = false;
  /**
   * What is queued on the current stream. It is replaced with the stream, so old write callbacks do not affect
   * it.
   */
  #queue = { bytes: 0, hasReport: false };
  #sentCount = 0;
  #droppedCount = 0;
  /** Failures since the link was last stable. */
  #failures = 0;
  #connectedAtMs = 0;
  #notBeforeMs = 0;
  #reconnectTimer: NodeJS.Timeout | undefined;

  constructor(peer: string, options: PeerLinksOptions) {
    this.#peer = peer;
    this.#options = options;
  }

  send(outgoing: readonly Message[]): void {
    const messages = this.#options.applyFaults?.(this.#peer, outgoing) ?? outgoing;
    this.#droppedCount += Math.max(0, outgoing.length - messages.length);
    if (messages.length === 0) return;
    const stream = this.#open();
    if (stream === undefined || this.#queue.bytes > MAX_QUEUED_BYTES) {
      this.#droppedCount += messages.length;
      return;
    }
    const request = this.#request(messages, this.#options.clockFor?.(this.#peer));
    const bytes = sizeOf(messages);
    const queue = this.#queue;
    queue.bytes += bytes;
    this.#sentCount += messages.length;
    stream.write(request, () => {
      queue.bytes -= bytes;
    });
  }

  introduce(): void {
    const stream = this.#open();
    if (this.#introducedOn !== stream) stream?.write(this.#request([]));
  }

  announceDelay(): void {
    this.#stream?.write(this.#request([]));
  }

  /** At most one report is queued, because a later one would arrive as if it were current. */
  sendFitness(): void {
    const stream = this.#open();
    const queue = this.#queue;
    if (stream === undefined || queue.hasReport) return;
    queue.hasReport = true;
    stream.write({ ...this.#request([]), fitness: this.#options.fitness?.() }, () => {
      queue.hasReport = false;
    });
  }

  /** Skips the backoff, if there is one. */
  retryNow(): void {
    if (this.#stream !== undefined) return;
    // Use a new client, because one that has failed keeps its own backoff.
    this.#resetAddress(this.#address);
    this.#open();
  }

  status(): LinkStatus {
    return {
      to: this.#peer,
      connected: this.#isConnected,
      sentMessages: this.#sentCount,
      droppedMessages: this.#droppedCount,
    };
  }

  close(): void {
    clearTimeout(this.#reconnectTimer);
    this.#stream?.cancel();
    this.#client?.close();
    this.#stream = undefined;
    this.#client = undefined;
  }

  /** The first request on a stream introduces this node. */
  #request(messages: readonly Message[], clock?: ClockReading): ExchangeRequest {
    const { meshId, self, loopDelayMs, fitness } = this.#options;
    const isFirst = this.#introducedOn !== this.#stream;
    this.#introducedOn = this.#stream;
    const request = encodeExchange(meshId, messages, isFirst ? self : undefined, clock);
    request.loopDelayMs = loopDelayMs?.() || undefined;
    if (isFirst) request.fitness = fitness?.();
    return request;
  }

  #open(): ClientDuplexStream<ExchangeRequest, ExchangeResponse> | undefined {
    const address = this.#options.addressOf(this.#peer);
    if (address !== this.#address) this.#resetAddress(address);
    if (this.#stream !== undefined) return this.#stream;
    if (address === undefined || performance.now() < this.#notBeforeMs) return undefined;
    const { caller, incarnationOf = () => 0 } = this.#options;
    this.#client ??= new RaftServiceClient(
      address,
      this.#options.credentials ?? credentials.createInsecure(),
      {
        ...NODE_CHANNEL_OPTIONS,
        "grpc.initial_reconnect_backoff_ms": RECONNECT_MIN_MS,
        [EXPECTED_NODE]: this.#peer,
        interceptors: identityInterceptors(caller, this.#peer, () => incarnationOf(this.#peer)),
      },
    );
    const stream = this.#client.exchange();
    const isCurrent = (): boolean => this.#stream === stream;
    stream.on("metadata", () => {
      if (!isCurrent()) return;
      this.#isConnected = true;
      this.#connectedAtMs = performance.now();
    });
    stream.on("data", () => undefined);
    stream.on("error", (error: Error) => {
      if (!isCurrent()) return;
      this.#onBroken(error.message.includes(CONNECTION_REFUSED));
      const successor = successorOf(error);
      if (successor !== undefined) this.#options.onSuperseded?.(successor);
    });
    stream.on("end", () => {
      if (isCurrent()) this.#onBroken(false);
    });
    this.#stream = stream;
    return stream;
  }

  #onBroken(isNotListening: boolean): void {
    const nowMs = performance.now();
    if (this.#isConnected && nowMs - this.#connectedAtMs >= RECONNECT_MAX_MS) this.#failures = 0;
    this.#stream = undefined;
    this.#isConnected = false;
    this.#queue = { bytes: 0, hasReport: false };
    const waitMs = backoffMs(this.#failures);
    this.#failures += 1;
    this.#notBeforeMs = nowMs + waitMs;
    clearTimeout(this.#reconnectTimer);
    // Reconnect even with nothing to send. This is how a follower detects that its leader has exited.
    this.#reconnectTimer = setTimeout(() => {
      this.#notBeforeMs = 0;
      this.#open();
    }, waitMs).unref();
    this.#options.onUnreachable(this.#peer);
    if (isNotListening) this.#options.onExited(this.#peer);
  }

  #resetAddress(address: string | undefined): void {
    this.#address = address;
    this.close();
    this.#isConnected = false;
    this.#queue = { bytes: 0, hasReport: false };
    this.#notBeforeMs = 0;
  }
}

/** The backoff after this many consecutive failures. */
function backoffMs(failures: number): number {
  return failures === 0 ? 0 : Math.min(RECONNECT_MAX_MS, RECONNECT_MIN_MS * 2 ** (failures - 1));
}

/** The approximate size of the messages, which entries and chunks dominate. */
function sizeOf(messages: readonly Message[]): number {
  let bytes = 0;
  for (const message of messages) {
    bytes += 64;
    if (message.kind === "append-request") {
      for (const entry of message.entries) bytes += entry.data.length + 16;
    } else if (message.kind === "snapshot-chunk") {
      bytes += message.data.length;
    }
  }
  return bytes;
}
