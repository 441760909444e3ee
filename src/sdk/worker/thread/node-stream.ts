// Maintains the worker's stream to one node at a time. If that node disconnects or stalls, the worker moves to
// another well within its lease.
import {
  type ChannelCredentials,
  Client,
  type ClientDuplexStream,
  credentials,
  type ServiceError,
  status,
} from "@grpc/grpc-js";
import { resolveAllInAdvance } from "../../../platform/network/host-addresses.js";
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
import { findOtherLeader } from "./leader-lookup.js";
import { NodeRotation } from "./node-rotation.js";
import { isConnected, StandbyClients } from "./standby-clients.js";

/** Response timeout until a node has reported the lease duration. */
const INITIAL_TIMEOUT_MS = 1_000;
/** Fraction of the lease that may pass without a renewal before another node is tried. */
const TIMEOUT_LEASE_SHARE = 0.5;
const LONG_LEASE_SHARE = 0.1;
/**
 * The timeout is at least this multiple of the recent response time. A first lease from another node takes as
 * many round trips, so on a busy machine an earlier move would lose the lease.
 */
const MIN_TIMEOUT_ROUND_TRIPS = 4;
/** Decay applied to the slowest recent response time with each faster response. */
const RESPONSE_TIME_DECAY = 0.9;
/** The timeout is counted in this many steps. */
const TIMEOUT_STEPS = 2;
/** A step that overran by this factor was delayed by this thread, and is not counted. */
const DELAYED_STEP_FACTOR = 1.5;
/**
 * The timeout doubles, up to this limit, with each node that times out. Without a leader or on overloaded
 * machines, all nodes are equally slow and each new stream adds load.
 */
const MAX_TIMEOUT_MS = 5_000;
/** The timeout resets once a stream has lasted this long. */
const TIMEOUT_RESET_MS = 30_000;
/** Leases wait behind large messages, which are expected to travel at least this fast: 512 kbit/s. */
const SLOW_LINK_BYTES_PER_MS = 64;
/** A stream that has lasted this long counts as progress, even if it carried no task. */
const PROGRESS_AFTER_MS = 1_000;
/** Reports travel in small messages, so that a stream that a proxy cuts short delivers some. */
const REPORTS_MESSAGE_BYTES = 192 * 1_024;
/** Streams that may be reset without progress before another node is tried. */
const MAX_RESETS_AT_NODE = 6;
/** Initial backoff after every node has failed. It also doubles. */
const INITIAL_BACKOFF_MS = 50;
const MAX_BACKOFF_MS = 1_000;
/** Delay between lookups while no node is known. One in `LOOKUPS_PER_WARNING` failed lookups is logged. */
const LOOKUP_INTERVAL_MS = 200;
const LOOKUPS_PER_WARNING = 50;
/**
 * A follower adds a hop to each assignment and report, so a worker moves to the leader after this many small messages
 * with tasks. Followers keep the workers that are idle or receive bulk data.
 */
const MOVE_AFTER_ASSIGNMENTS = 100;

export interface MeshConnectionOptions {
  /** Used to look up nodes if none is known, or if the known ones fail. */
  readonly directory: NodeDirectory;
  /** Default: no TLS. */
  readonly channel: ChannelCredentials | undefined;
}

export interface NodeStreamOptions extends MeshConnectionOptions {
  readonly hello: (attachment: number) => ExternalWorkerHello;
  readonly onWelcome: (welcome: WorkerWelcome, channel: LeaderChannel) => void;
  readonly onMessage: (message: Exclude<ToWorker, { $case: "welcome" | "incomingBytes" }>) => void;
  readonly onDisconnected: (channel: LeaderChannel) => void;
  /** An established stream was reset without an error from the node. */
  readonly onReset: (node: string) => void;
  /** The mesh rejected the worker. No other node would accept it. */
  readonly onRejected: (message: string) => void;
  /** No node is known yet. */
  readonly onNoNodes: () => void;
  /** A stream failed. A reset of a working stream is not reported: proxies do that routinely. */
  readonly onStreamFailed: (node: string, reason: string) => void;
  /** Whether the worker may leave a node that works. Default: yes. */
  readonly mayMove?: () => boolean;
  /** In [0, 1). */
  readonly random: () => number;
}

interface Connection {
  readonly node: string;
  readonly stream: ClientDuplexStream<Buffer, WorkResponse>;
  readonly client: Client;
  channel: LeaderChannel | undefined;
  readonly sinceMs: number;
  /** Unacknowledged keepalives by sequence number: when each was sent, and `sentBytes` at that time. */
  readonly pendingKeepalives: Map<number, { readonly atMs: number; readonly sentBytes: number }>;
  sentBytes: number;
  /** Bytes sent before the latest acknowledged keepalive. */
  deliveredBytes: number;
  /** The size of the message that the node is sending, if it announced one. */
  incomingBytes: number;
  /** How long the worker may wait before its next keepalive, if it is idle. */
  idleMs: number;
  /** The part of the timeout that applies only if the node accepts the connection. */
  extensionMs: number;
  hasProgressed: boolean;
  /** Consecutive small messages with tasks since the last welcome, which follows each change of leader. */
  smallAssignments: number;
}

export class NodeStream {
  readonly #options: NodeStreamOptions;
  /** Node addresses from the last welcome. */
  #advertisedNodes: readonly string[] = [];
  readonly #rotation: NodeRotation;
  readonly #standbys = new StandbyClients((node) => this.#switchTo(node));
  #attachment = 0;
  #connection: Connection | undefined;
  /** Streams that have failed since one last made progress. */
  #failures = 0;
  /** Number of nodes that timed out since a stream last lasted `TIMEOUT_RESET_MS`. */
  #timeoutCount = 0;
  #timeoutMs: number | undefined;
  /** The slowest recent response time. */
  #responseMs = 0;
  /** Duration of the last granted lease. */
  #leaseMs = 0;
  #timer: NodeJS.Timeout | undefined;
  #lookupCount = 0;
  #stopped = false;

  constructor(options: NodeStreamOptions) {
    this.#options = options;
    // Spreads workers that start together across the nodes.
    this.#rotation = new NodeRotation(Math.floor(options.random() * MAX_PEERS));
  }

  /** host:port of the known nodes, starting with the one that serves the worker. */
  get nodes(): readonly string[] {
    const found = this.#options.directory.records().map(({ address }) => address);
    return [...new Set([...this.#advertisedNodes, ...found])].slice(0, MAX_PEERS);
  }

  start(): void {
    this.#connect();
  }

  /** Resends the hello after the worker's settings change. */
  resendHello(): void {
    const connection = this.#connection;
    if (connection?.channel === undefined) return;
    send(connection, { $case: "hello", value: this.#options.hello(this.#attachment) });
  }

  /** Closes the stream permanently. */
  stop(): void {
    this.#stopped = true;
    clearTimeout(this.#timer);
    this.#disconnect()?.stream.end();
    this.#standbys.close();
  }

  #connect(node = this.#rotation.next(this.nodes)): void {
    if (node === undefined) {
      this.#lookUpNodes();
      return;
    }
    const { channel = credentials.createInsecure() } = this.#options;
    const client =
      this.#standbys.takeIfConnected(node) ?? new Client(node, channel, NODE_CHANNEL_OPTIONS);
    const { path, responseDeserialize } = ExternalWorkerServiceService.work;
    const passThrough = (message: Buffer): Buffer => message;
    const connection: Connection = {
      node,
      client,
      stream: client.makeBidiStreamRequest(path, passThrough, responseDeserialize),
      channel: undefined,
      sinceMs: performance.now(),
      pendingKeepalives: new Map(),
      sentBytes: 0,
      deliveredBytes: 0,
      incomingBytes: 0,
      idleMs: 0,
      extensionMs: 0,
      hasProgressed: false,
      smallAssignments: 0,
    };
    this.#connection = connection;
    this.#attachment += 1;
    connection.stream.on("data", ({ kind }: WorkResponse) => {
      if (this.#connection === connection && kind !== undefined)
        this.#handleMessage(connection, kind);
    });
    connection.stream.on("error", (error: ServiceError) => this.#handleError(connection, error));
    // An error that ends the stream is emitted in the same turn, and takes precedence.
    connection.stream.on("end", () =>
      setImmediate(() => this.#failOver(connection, "it ended the stream")),
    );
    this.#startTimeout(connection);
    send(connection, { $case: "hello", value: this.#options.hello(this.#attachment) });
  }

  /** A node has accepted a connection that had timed out. */
  #switchTo(node: string): void {
    if (this.#connection !== undefined && isConnected(this.#connection.client)) return;
    this.#disconnect()?.stream.cancel();
    this.#connect(node);
  }

  #lookUpNodes(): void {
    this.#options.directory.refresh?.();
    if (this.#lookupCount % LOOKUPS_PER_WARNING === 1) this.#options.onNoNodes();
    this.#lookupCount += 1;
    this.#timer = setTimeout(() => this.#connect(), LOOKUP_INTERVAL_MS);
  }

  #handleMessage(connection: Connection, message: ToWorker): void {
    if (message.$case === "welcome") {
      const { leaseMs, longLeaseMs = leaseMs, nodes } = message.value;
      // With a long lease, the worker can afford to wait for a busy leader, which delays every node equally.
      const spareMs = Math.min(INITIAL_TIMEOUT_MS, longLeaseMs * LONG_LEASE_SHARE);
      this.#timeoutMs = Math.max(Math.min(leaseMs, longLeaseMs) * TIMEOUT_LEASE_SHARE, spareMs);
      // The node lists itself first, perhaps under another address. Move it last, so that it is not tried next.
      const [selfAddress = connection.node, ...others] = nodes;
      this.#advertisedNodes = [...new Set([connection.node, ...others, selfAddress])];
      this.#rotation.markReached(connection.node);
      this.#standbys.close();
      resolveAllInAdvance(this.nodes);
      if (connection.channel === undefined) {
        this.#recordResponseTime(connection.sinceMs);
        connection.channel = channelOf(connection);
      }
      connection.smallAssignments = 0;
      this.#leaseMs ||= longLeaseMs;
      this.#startTimeout(connection);
      this.#options.onWelcome(message.value, connection.channel);
      return;
    }
    if (message.$case === "incomingBytes") {
      connection.incomingBytes = message.value;
      return;
    }
    const ageMs = performance.now() - connection.sinceMs;
    if (message.$case !== "lease" || ageMs > PROGRESS_AFTER_MS) {
      connection.hasProgressed = true;
      this.#failures = 0;
    }
    if (message.$case === "lease") {
      this.#acknowledgeKeepalive(connection, message.value.sequence);
      this.#leaseMs = message.value.leaseMs;
      connection.idleMs = message.value.idleMs ?? 0;
      if (ageMs > TIMEOUT_RESET_MS) this.#timeoutCount = 0;
      this.#startTimeout(connection);
    } else if (message.$case === "assignments" && connection.incomingBytes > 0) {
      connection.incomingBytes = 0;
      connection.smallAssignments = 0;
      this.#startTimeout(connection);
    } else if (message.$case === "assignments") {
      connection.smallAssignments += 1;
      if (connection.smallAssignments === MOVE_AFTER_ASSIGNMENTS)
        void this.#moveToLeader(connection);
    }
    this.#options.onMessage(message);
  }

  async #moveToLeader(connection: Connection): Promise<void> {
    const { channel = credentials.createInsecure(), mayMove } = this.#options;
    const leader = await findOtherLeader(connection.node, channel).catch(() => undefined);
    if (leader === undefined || this.#connection !== connection || mayMove?.() === false) return;
    this.#disconnect()?.stream.end();
    this.#connect(leader);
  }

  #acknowledgeKeepalive(connection: Connection, sequence: number): void {
    const keepalive = connection.pendingKeepalives.get(sequence);
    if (keepalive !== undefined) {
      this.#recordResponseTime(keepalive.atMs);
      connection.deliveredBytes = keepalive.sentBytes;
    }
    // The response also acknowledges earlier keepalives.
    for (const pendingSequence of connection.pendingKeepalives.keys())
      if (pendingSequence <= sequence) connection.pendingKeepalives.delete(pendingSequence);
  }

  #recordResponseTime(sentMs: number): void {
    this.#responseMs = Math.max(performance.now() - sentMs, this.#responseMs * RESPONSE_TIME_DECAY);
  }

  /** Starts the timeout for the next lease. */
  #startTimeout(connection: Connection): void {
    const ms =
      this.#timeoutMs === undefined
        ? INITIAL_TIMEOUT_MS
        : Math.max(this.#timeoutMs, this.#responseMs * MIN_TIMEOUT_ROUND_TRIPS);
    // An address that is firewalled, or whose machine is dead, must not delay the return to one that works.
    const connectMs = Math.min(MAX_TIMEOUT_MS, ms * (1 + this.#failures / 8));
    const leaseMs = this.#rotation.isUnconfirmed(connection.node)
      ? connectMs
      : Math.min(MAX_TIMEOUT_MS, ms * 2 ** this.#timeoutCount);
    const firstMs = connection.channel === undefined ? Math.min(connectMs, leaseMs) : leaseMs;
    connection.extensionMs = leaseMs - firstMs;
    this.#scheduleTimeoutStep(connection, (connection.idleMs + firstMs) / TIMEOUT_STEPS, 0);
  }

  /**
   * After a CPU stall, the timer fires before pending messages are read, and no keepalive was sent meanwhile.
   * That time is not counted against the node.
   */
  #scheduleTimeoutStep(connection: Connection, stepMs: number, steps: number): void {
    clearTimeout(this.#timer);
    const sinceMs = performance.now();
    this.#timer = setTimeout(() => {
      const isDelayed = performance.now() - sinceMs > stepMs * DELAYED_STEP_FACTOR;
      const elapsedSteps = isDelayed ? steps : steps + 1;
      if (elapsedSteps < TIMEOUT_STEPS + Math.round(this.#transferMs(connection) / stepMs)) {
        this.#scheduleTimeoutStep(connection, stepMs, elapsedSteps);
        return;
      }
      const hasConnected = isConnected(connection.client);
      if (hasConnected && connection.extensionMs > 0) {
        this.#scheduleTimeoutStep(
          connection,
          Math.max(stepMs, connection.extensionMs),
          elapsedSteps - 1,
        );
        connection.extensionMs = 0;
        return;
      }
      if (hasConnected) this.#rotation.markReached(connection.node);
      if (!this.#rotation.isUnconfirmed(connection.node)) this.#timeoutCount += 1;
      this.#failOver(
        connection,
        hasConnected ? "it did not grant a lease" : "the connection timed out",
      );
    }, stepMs);
  }

  /**
   * The time allowed for the messages ahead of the next lease. Until a node has timed out, half of the lease is
   * reserved for reconnecting.
   */
  #transferMs({ sentBytes, deliveredBytes, incomingBytes }: Connection): number {
    const ms = (sentBytes - deliveredBytes + incomingBytes) / SLOW_LINK_BYTES_PER_MS;
    return this.#timeoutCount === 0
      ? Math.min(ms, this.#leaseMs / 2)
      : Math.min(2 * ms, this.#leaseMs);
  }

  #handleError(connection: Connection, error: ServiceError): void {
    if (this.#connection !== connection) return;
    const isFinal =
      error.code === status.INVALID_ARGUMENT || error.code === status.PERMISSION_DENIED;
    if (isFinal && problemOf(error) !== undefined) {
      this.stop();
      this.#options.onRejected(error.details);
      return;
    }
    const isReset = connection.channel !== undefined && problemOf(error) === undefined;
    if (isReset) this.#options.onReset(connection.node);
    if (isReset && connection.hasProgressed) {
      this.#disconnect();
      this.#connect(connection.node);
      return;
    }
    // A TLS listener accepts a plaintext connection and closes it without a response.
    const mayNeedTls =
      this.#options.channel?._isSecure() !== true &&
      this.#advertisedNodes.length === 0 &&
      problemOf(error) === undefined &&
      !/ECONNREFUSED|HTTP status code|TLS/.test(error.details);
    const reason = reasonOf(error).replace(/\.$/, "");
    this.#failOver(connection, mayNeedTls ? `${reason}; ${TLS_HINT}` : reason, isReset);
  }

  #failOver(connection: Connection, reason: string, isReset = false): void {
    if (this.#connection !== connection || this.#stopped) return;
    this.#disconnect()?.stream.cancel();
    this.#options.onStreamFailed(connection.node, reason);
    this.#failures += 1;
    const rounds = Math.floor(this.#failures / Math.max(1, this.nodes.length));
    if (rounds > 0) this.#options.directory.refresh?.();
    const backoffMs = rounds === 0 ? 0 : Math.min(MAX_BACKOFF_MS, INITIAL_BACKOFF_MS * 2 ** rounds);
    // A reset shows that the address is reachable, which the others may not be.
    const next = isReset && this.#failures <= MAX_RESETS_AT_NODE ? connection.node : undefined;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(
      () => this.#connect(next),
      backoffMs * (0.5 + this.#options.random() / 2),
    );
  }

  #disconnect(): Connection | undefined {
    const connection = this.#connection;
    this.#connection = undefined;
    if (connection?.channel !== undefined) this.#options.onDisconnected(connection.channel);
    if (connection !== undefined) this.#standbys.release(connection.node, connection.client);
    return connection;
  }
}

function channelOf(connection: Connection): LeaderChannel {
  return {
    sendKeepalive: (value) => {
      connection.pendingKeepalives.set(value.sequence, {
        atMs: performance.now(),
        sentBytes: connection.sentBytes,
      });
      send(connection, { $case: "keepalive", value });
    },
    sendProgress: (tasks) => send(connection, { $case: "progress", value: { tasks: [...tasks] } }),
    sendLogs: (tasks) => send(connection, { $case: "logs", value: { tasks: [...tasks] } }),
    sendReports: (reports) => {
      for (const part of reportMessages(reports, REPORTS_MESSAGE_BYTES)) {
        send(connection, { $case: "reports", value: { reports: [...part] } });
      }
    },
  };
}

function send(connection: Connection, kind: FromWorker): void {
  if (!connection.stream.writable) return;
  const message = ExternalWorkerServiceService.work.requestSerialize({ kind });
  connection.sentBytes += message.length;
  connection.stream.write(message);
}
