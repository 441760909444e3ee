// Maintains the worker's stream to one node at a time. If that node disconnects or stalls, the worker moves to
// another well within its lease.
import {
  type ChannelCredentials,
  Client,
  type ClientDuplexStream,
  connectivityState,
  credentials,
  type ServiceError,
  status,
} from "@grpc/grpc-js";
import { reasonOf, TLS_HINT } from "../../../rpc/transport/call-outcome.js";
import { NODE_CHANNEL_OPTIONS } from "../../../rpc/transport/channel-options.js";
import type { FromWorker, ToWorker } from "../../../contract/worker-protocol.js";
import { problemOf } from "../../../rpc/transport/status.js";
import { MAX_PEERS } from "../../../rpc/calls/fixed-limits.js";
import type { NodeDirectory } from "../../../rpc/calls/peers.js";
import {
  type ExternalWorkerHello,
  ExternalWorkerServiceService,
  type WorkerWelcome,
  type WorkResponse,
} from "../../../gen/mesh/v1/external_worker_service.js";
import { reportMessages } from "../../../worker/agent/outboxes.js";
import type { LeaderChannel } from "../../../worker/agent/worker-agent.js";
import { NodeRotation } from "./node-rotation.js";

/** Response timeout until a node has reported the lease duration. */
const FIRST_WAIT_LIMIT_MS = 1_000;
/** Fraction of the lease that may pass without a renewal before another node is tried. */
const WAIT_LIMIT_SHARE = 0.5;
const LONG_LEASE_SHARE = 0.1;
/**
 * The timeout is at least this multiple of the recent response time. A first lease from another node takes as
 * many round trips, so on a busy machine an earlier move would lose the lease.
 */
const RESPONSES_TO_MOVE = 4;
/** Decay applied to the slowest recent response time with each faster response. */
const FORGETTING = 0.9;
/** The timeout is counted in this many steps. */
const WAIT_LIMIT_STEPS = 2;
/** A step that overran by this factor was delayed by this thread, and is not counted. */
const DELAYED = 1.5;
/**
 * The timeout doubles, up to this limit, with each node that times out. Without a leader or on overloaded
 * machines, all nodes are equally slow and each new stream adds load.
 */
const MAX_WAIT_LIMIT_MS = 5_000;
/** The timeout resets once a stream has lasted this long. */
const CALM_MS = 30_000;
/** Leases wait behind large messages, which are expected to travel at least this fast: 512 kbit/s. */
const SLOW_LINK_BYTES_PER_MS = 64;
/** A stream that has lasted this long counts as progress, even if it carried no task. */
const STEADY_MS = 1_000;
/** Reports travel in small messages, so that a stream that a proxy cuts short delivers some. */
const REPORTS_MESSAGE_BYTES = 192 * 1_024;
/** Streams that may be reset without progress before another node is tried. */
const MAX_RESETS_AT_NODE = 6;
/** Initial backoff after every node has failed. It also doubles. */
const FIRST_WAIT_MS = 50;
const MAX_WAIT_MS = 2_000;
/** Delay between lookups while no node is known. One in `SEARCHES_TOLD` failed lookups is logged. */
const SEARCH_MS = 200;
const SEARCHES_TOLD = 50;

export interface ReachedMesh {
  /** Used to look up nodes if none is known, or if the known ones fail. */
  readonly directory: NodeDirectory;
  /** Default: no TLS. */
  readonly channel: ChannelCredentials | undefined;
}

export interface NodeStreamOptions extends ReachedMesh {
  readonly hello: (attachment: number) => ExternalWorkerHello;
  readonly onWelcome: (welcome: WorkerWelcome, channel: LeaderChannel) => void;
  readonly onMessage: (message: Exclude<ToWorker, { $case: "welcome" | "incomingBytes" }>) => void;
  readonly onBroken: (channel: LeaderChannel) => void;
  /** An established stream was reset without an error from the node. */
  readonly onReset: (node: string) => void;
  /** The mesh rejected the worker. No other node would accept it. */
  readonly onRejected: (message: string) => void;
  /** No node is known yet. */
  readonly onNone: () => void;
  /** A stream failed. A reset of a working stream is not reported: proxies do that routinely. */
  readonly onLeft: (node: string, why: string) => void;
  /** In [0, 1). */
  readonly random: () => number;
}

interface Tie {
  readonly node: string;
  readonly stream: ClientDuplexStream<Buffer, WorkResponse>;
  readonly client: Client;
  channel: LeaderChannel | undefined;
  readonly sinceMs: number;
  /** Unacknowledged keepalives by sequence number: when each was sent, and `sentBytes` at that time. */
  readonly asked: Map<number, { readonly atMs: number; readonly sentBytes: number }>;
  sentBytes: number;
  /** Bytes sent before the latest acknowledged keepalive. */
  deliveredBytes: number;
  /** The size of the message that the node is sending, if it announced one. */
  incomingBytes: number;
  hasProgressed: boolean;
}

export class NodeStream {
  readonly #options: NodeStreamOptions;
  /** Node addresses from the last welcome. */
  #named: readonly string[] = [];
  readonly #rotation: NodeRotation;
  #attachment = 0;
  #tie: Tie | undefined;
  /** Streams that have failed since one last made progress. */
  #failures = 0;
  /** Number of nodes that timed out since a stream last lasted `CALM_MS`. */
  #silences = 0;
  #waitLimitMs: number | undefined;
  /** The slowest recent response time. */
  #responseMs = 0;
  /** Duration of the last granted lease. */
  #leaseMs = 0;
  #timer: NodeJS.Timeout | undefined;
  #searches = 0;
  #stopped = false;

  constructor(options: NodeStreamOptions) {
    this.#options = options;
    // Spreads workers that start together across the nodes.
    this.#rotation = new NodeRotation(Math.floor(options.random() * MAX_PEERS));
  }

  /** host:port of the known nodes, starting with the one that serves the worker. */
  get nodes(): readonly string[] {
    const found = this.#options.directory.records().map(({ address }) => address);
    return [...new Set([...this.#named, ...found])].slice(0, MAX_PEERS);
  }

  start(): void {
    this.#connect();
  }

  /** Resends the hello after the worker's settings change. */
  helloChanged(): void {
    const tie = this.#tie;
    if (tie?.channel === undefined) return;
    send(tie, { $case: "hello", value: this.#options.hello(this.#attachment) });
  }

  /** Closes the stream permanently. */
  stop(): void {
    this.#stopped = true;
    clearTimeout(this.#timer);
    this.#untie()?.stream.end();
  }

  #connect(node = this.#rotation.next(this.nodes)): void {
    if (node === undefined) {
      this.#search();
      return;
    }
    const { channel = credentials.createInsecure() } = this.#options;
    const client = new Client(node, channel, NODE_CHANNEL_OPTIONS);
    const { path, responseDeserialize } = ExternalWorkerServiceService.work;
    const asIs = (message: Buffer): Buffer => message;
    const tie: Tie = {
      node,
      client,
      stream: client.makeBidiStreamRequest(path, asIs, responseDeserialize),
      channel: undefined,
      sinceMs: performance.now(),
      asked: new Map(),
      sentBytes: 0,
      deliveredBytes: 0,
      incomingBytes: 0,
      hasProgressed: false,
    };
    this.#tie = tie;
    this.#attachment += 1;
    tie.stream.on("data", ({ kind }: WorkResponse) => {
      if (this.#tie === tie && kind !== undefined) this.#received(tie, kind);
    });
    tie.stream.on("error", (error: ServiceError) => this.#failed(tie, error));
    // An error that ends the stream is emitted in the same turn, and takes precedence.
    tie.stream.on("end", () => setImmediate(() => this.#leave(tie, "it ended the stream")));
    this.#beginToWait(tie);
    send(tie, { $case: "hello", value: this.#options.hello(this.#attachment) });
  }

  #search(): void {
    this.#options.directory.lookAgain?.();
    if (this.#searches % SEARCHES_TOLD === 1) this.#options.onNone();
    this.#searches += 1;
    this.#timer = setTimeout(() => this.#connect(), SEARCH_MS);
  }

  #received(tie: Tie, message: ToWorker): void {
    if (message.$case === "welcome") {
      const { leaseMs, longLeaseMs = leaseMs, nodes } = message.value;
      // Under a long lease there is time to wait out a busy leader, which delays every node alike.
      const spareMs = Math.min(FIRST_WAIT_LIMIT_MS, longLeaseMs * LONG_LEASE_SHARE);
      this.#waitLimitMs = Math.max(Math.min(leaseMs, longLeaseMs) * WAIT_LIMIT_SHARE, spareMs);
      // The node lists itself first, perhaps under another address. Move it last, so that it is not tried next.
      const [itself = tie.node, ...others] = nodes;
      this.#named = [...new Set([tie.node, ...others, itself])];
      this.#rotation.reached(tie.node);
      if (tie.channel === undefined) {
        this.#noteResponse(tie.sinceMs);
        tie.channel = channelOf(tie);
      }
      this.#leaseMs ||= longLeaseMs;
      this.#beginToWait(tie);
      this.#options.onWelcome(message.value, tie.channel);
      return;
    }
    if (message.$case === "incomingBytes") {
      tie.incomingBytes = message.value;
      return;
    }
    const ageMs = performance.now() - tie.sinceMs;
    if (message.$case !== "lease" || ageMs > STEADY_MS) {
      tie.hasProgressed = true;
      this.#failures = 0;
    }
    if (message.$case === "lease") {
      this.#answered(tie, message.value.sequence);
      this.#leaseMs = message.value.leaseMs;
      if (ageMs > CALM_MS) this.#silences = 0;
      this.#beginToWait(tie);
    } else if (message.$case === "assignments" && tie.incomingBytes > 0) {
      tie.incomingBytes = 0;
      this.#beginToWait(tie);
    }
    this.#options.onMessage(message);
  }

  #answered(tie: Tie, sequence: number): void {
    const asked = tie.asked.get(sequence);
    if (asked !== undefined) {
      this.#noteResponse(asked.atMs);
      tie.deliveredBytes = asked.sentBytes;
    }
    // The response also acknowledges earlier keepalives.
    for (const known of tie.asked.keys()) if (known <= sequence) tie.asked.delete(known);
  }

  #noteResponse(sentMs: number): void {
    this.#responseMs = Math.max(performance.now() - sentMs, this.#responseMs * FORGETTING);
  }

  /** Starts the timeout for the next lease. */
  #beginToWait(tie: Tie): void {
    const ms =
      this.#waitLimitMs === undefined
        ? FIRST_WAIT_LIMIT_MS
        : Math.max(this.#waitLimitMs, this.#responseMs * RESPONSES_TO_MOVE);
    // An address that has never worked may be firewalled, and must not delay the return to one that has.
    const factor = this.#rotation.isDoubtful(tie.node)
      ? 1 + this.#failures / 8
      : 2 ** this.#silences;
    const waitLimitMs = Math.min(MAX_WAIT_LIMIT_MS, ms * factor);
    this.#waitOn(tie, waitLimitMs / WAIT_LIMIT_STEPS, 0);
  }

  /**
   * After a CPU stall, the timer fires before pending messages are read, and no keepalive was sent meanwhile.
   * That time is not counted against the node.
   */
  #waitOn(tie: Tie, stepMs: number, steps: number): void {
    clearTimeout(this.#timer);
    const sinceMs = performance.now();
    this.#timer = setTimeout(() => {
      const isDelayed = performance.now() - sinceMs > stepMs * DELAYED;
      const counted = isDelayed ? steps : steps + 1;
      if (counted < WAIT_LIMIT_STEPS + Math.round(this.#transferMs(tie) / stepMs)) {
        this.#waitOn(tie, stepMs, counted);
        return;
      }
      const isConnected =
        tie.client.getChannel().getConnectivityState(false) === connectivityState.READY;
      if (isConnected) this.#rotation.reached(tie.node);
      if (!this.#rotation.isDoubtful(tie.node)) this.#silences += 1;
      this.#leave(tie, isConnected ? "it did not grant a lease" : "the connection timed out");
    }, stepMs);
  }

  /**
   * The time allowed for the messages ahead of the next lease. Until a node has timed out, half of the lease is
   * reserved for reconnecting.
   */
  #transferMs({ sentBytes, deliveredBytes, incomingBytes }: Tie): number {
    const ms = (sentBytes - deliveredBytes + incomingBytes) / SLOW_LINK_BYTES_PER_MS;
    return this.#silences === 0 ? Math.min(ms, this.#leaseMs / 2) : Math.min(2 * ms, this.#leaseMs);
  }

  #failed(tie: Tie, error: ServiceError): void {
    if (this.#tie !== tie) return;
    const isFinal =
      error.code === status.INVALID_ARGUMENT || error.code === status.PERMISSION_DENIED;
    if (isFinal && problemOf(error) !== undefined) {
      this.stop();
      this.#options.onRejected(error.details);
      return;
    }
    const isReset = tie.channel !== undefined && problemOf(error) === undefined;
    if (isReset) this.#options.onReset(tie.node);
    if (isReset && tie.hasProgressed) {
      this.#untie();
      this.#connect(tie.node);
      return;
    }
    // A TLS listener accepts a plaintext connection and closes it without a response.
    const mayNeedTls =
      this.#options.channel?._isSecure() !== true &&
      this.#named.length === 0 &&
      problemOf(error) === undefined &&
      !/ECONNREFUSED|HTTP status code/.test(error.details);
    const reason = reasonOf(error).replace(/\.$/, "");
    this.#leave(tie, mayNeedTls ? `${reason}; ${TLS_HINT}` : reason, isReset);
  }

  #leave(tie: Tie, why: string, isReset = false): void {
    if (this.#tie !== tie || this.#stopped) return;
    this.#untie()?.stream.cancel();
    this.#options.onLeft(tie.node, why);
    this.#failures += 1;
    const rounds = Math.floor(this.#failures / Math.max(1, this.nodes.length));
    if (rounds > 0) this.#options.directory.lookAgain?.();
    const waitMs = rounds === 0 ? 0 : Math.min(MAX_WAIT_MS, FIRST_WAIT_MS * 2 ** rounds);
    // A reset shows that the address is reachable, which the others may not be.
    const next = isReset && this.#failures <= MAX_RESETS_AT_NODE ? tie.node : undefined;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(
      () => this.#connect(next),
      waitMs * (0.5 + this.#options.random() / 2),
    );
  }

  #untie(): Tie | undefined {
    const tie = this.#tie;
    this.#tie = undefined;
    if (tie?.channel !== undefined) this.#options.onBroken(tie.channel);
    tie?.client.close();
    return tie;
  }
}

function channelOf(tie: Tie): LeaderChannel {
  return {
    keepalive: (value) => {
      tie.asked.set(value.sequence, { atMs: performance.now(), sentBytes: tie.sentBytes });
      send(tie, { $case: "keepalive", value });
    },
    progress: (tasks) => send(tie, { $case: "progress", value: { tasks: [...tasks] } }),
    logs: (tasks) => send(tie, { $case: "logs", value: { tasks: [...tasks] } }),
    reports: (reports) => {
      for (const part of reportMessages(reports, REPORTS_MESSAGE_BYTES)) {
        send(tie, { $case: "reports", value: { reports: [...part] } });
      }
    },
  };
}

function send(tie: Tie, kind: FromWorker): void {
  if (!tie.stream.writable) return;
  const message = ExternalWorkerServiceService.work.requestSerialize({ kind });
  tie.sentBytes += message.length;
  tie.stream.write(message);
}
