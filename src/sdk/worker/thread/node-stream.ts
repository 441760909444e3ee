// Maintains a stream to one node at a time, for one worker or for several that share it. If that node disconnects or
// stalls, they move to another well within their leases.
import {
  type ChannelCredentials,
  Client,
  credentials,
  type ServiceError,
  status,
} from "@grpc/grpc-js";
import { resolveAllInAdvance } from "../../../platform/network/host-addresses.js";
import { reasonOf } from "../../../rpc/transport/call-outcome.js";
import { NODE_CHANNEL_OPTIONS, PING_INTERVAL_MS } from "../../../rpc/transport/channel-options.js";
import { PING_INTERVAL } from "../../../rpc/transport/node-connections.js";
import type { ToWorker } from "../../../contract/worker-protocol.js";
import { problemOf } from "../../../rpc/transport/status.js";
import { MAX_PEERS } from "../../../rpc/calls/fixed-limits.js";
import type { NodeDirectory } from "../../../rpc/calls/peers.js";
import type {
  ExternalWorkerHello,
  WorkerWelcome,
  WorkResponse,
} from "../../../gen/mesh/v1/external_worker_service.js";
import { messagesOf } from "../../../rpc/transport/batch-writer.js";
import type { LeaderChannel } from "../../../worker/agent/worker-agent.js";
import { meshTooOldMessage } from "../../../rpc/calls/mesh-rejection.js";
import { findOldVersion, findOtherLeader } from "./cluster-queries.js";
import { NodeRotation } from "./node-rotation.js";
import { isConnected, StandbyClients } from "./standby-clients.js";
import { type Channel, WorkStream } from "./work-stream.js";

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
/** The most that a large fleet adds to the timeout of a worker without tasks. */
const MAX_PATIENCE_MS = 24_000;
/** The timeout resets once a stream has lasted this long. */
const TIMEOUT_RESET_MS = 30_000;
/** Leases wait behind large messages, which are expected to travel at least this fast: 512 kbit/s. */
const SLOW_LINK_BYTES_PER_MS = 64;
/** A stream that has lasted this long counts as progress, even if it carried no task. */
const PROGRESS_AFTER_MS = 1_000;
/** Streams that may be reset without progress before another node is tried. */
const MAX_RESETS_AT_NODE = 6;
/** Initial backoff after every node has failed. It also doubles. */
const INITIAL_BACKOFF_MS = 50;
const MAX_BACKOFF_MS = 1_000;
const RESTING_PING_INTERVAL_MS = 15_000;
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

/** A worker on the stream. */
export interface StreamMember {
  /** @param isFirst whether it is the worker's first message on a stream */
  readonly hello: (isFirst: boolean) => ExternalWorkerHello;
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
  readonly onStreamFailed: (node: string, reason: string, hasTriedAll: boolean) => void;
  /** Whether the worker may leave a node that works. */
  readonly mayMove: () => boolean;
}

export interface NodeStreamOptions extends MeshConnectionOptions {
  /** Whether several members may be added. Default: no. */
  readonly mayShare?: boolean;
  /** In [0, 1). */
  readonly random: () => number;
}

interface Connection {
  readonly node: string;
  readonly stream: WorkStream<StreamMember>;
  readonly client: Client;
  isWelcomed: boolean;
  readonly sinceMs: number;
  /** The members that have had no lease in this round. Only theirs restart the timeout, so that none can starve. */
  awaited: Set<StreamMember>;
  /** The size of the message that the node is sending, if it announced one. */
  incomingBytes: number;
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
  readonly #members = new Set<StreamMember>();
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
  /** The members without tasks that the leader has asked to reconnect without haste, and within what time. */
  readonly #reconnectMs = new Map<StreamMember, number>();
  /** Set while a reconnection waits for its turn. */
  #reconnect: (() => void) | undefined;
  #lookupCount = 0;
  #versionCheck: Promise<void> | undefined;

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

  /** The slowest recent response time, including the time to connect. */
  get responseMs(): number {
    return this.#responseMs;
  }

  /** Rejects the members if the mesh is too old. Only the first call checks, and it must follow a lease. */
  checkVersion(): Promise<void> {
    return (this.#versionCheck ??= this.#rejectIfTooOld());
  }

  get members(): ReadonlySet<StreamMember> {
    return this.#members;
  }

  /** The first member starts the stream. */
  add(member: StreamMember): void {
    this.#members.add(member);
    const connection = this.#connection;
    if (this.#members.size === 1) this.#connect();
    else if (connection?.stream.isShared !== true) this.reconnectNow();
    else {
      const wasResting = connection.stream.isResting;
      openChannel(connection, member);
      if (wasResting) this.#startTimeout(connection);
    }
  }

  /** Removing the last member closes the stream, and resolves once it has closed. */
  async remove(member: StreamMember): Promise<void> {
    if (!this.#members.delete(member)) return;
    this.#reconnectMs.delete(member);
    if (this.#members.size === 0) {
      clearTimeout(this.#timer);
      const closed = this.#disconnect()?.stream.end();
      this.#standbys.close();
      return closed;
    }
    const connection = this.#connection;
    const channel = connection?.stream.channels.get(member);
    if (connection === undefined || channel === undefined) return;
    if (connection.stream.isShared) {
      connection.awaited.delete(member);
      connection.stream.close(channel);
      member.onDisconnected(channel);
    } else {
      void this.#disconnect()?.stream.end();
      this.#connect(connection.node);
    }
  }

  /** Resends the hello after the worker's settings change. */
  resendHello(member: StreamMember): void {
    const channel = this.#connection?.stream.channels.get(member);
    if (channel?.isWelcomed === true) channel.send({ $case: "hello", value: member.hello(false) });
  }

  /** Ends the wait of a reconnection that was spread out. */
  reconnectNow(): void {
    if (this.#reconnect === undefined) return;
    clearTimeout(this.#timer);
    this.#reconnect();
  }

  /** How long the members can do without a node, in a large fleet. 0 if one of them has a task. */
  get #patienceMs(): number {
    return this.#reconnectMs.size < this.#members.size
      ? 0
      : Math.min(MAX_TIMEOUT_MS, ...this.#reconnectMs.values());
  }

  #connect(node = this.#rotation.next(this.nodes)): void {
    this.#reconnect = undefined;
    const [first] = this.#members;
    if (first === undefined) return;
    if (node === undefined) {
      this.#lookUpNodes();
      return;
    }
    const { channel = credentials.createInsecure() } = this.#options;
    const options = { ...NODE_CHANNEL_OPTIONS, [PING_INTERVAL]: this.#pingIntervalMs };
    const client = this.#standbys.take(node) ?? new Client(node, channel, options);
    const connection: Connection = {
      node,
      client,
      stream: new WorkStream(client, this.#options.mayShare === true, () => {
        if (this.#connection === connection) this.#startTimeout(connection);
      }),
      isWelcomed: false,
      sinceMs: performance.now(),
      awaited: new Set(),
      incomingBytes: 0,
      extensionMs: 0,
      hasProgressed: false,
      smallAssignments: 0,
    };
    this.#connection = connection;
    const { call } = connection.stream;
    call.on("data", (response: WorkResponse) => this.#handleResponse(connection, response));
    call.on("error", (error: ServiceError) => this.#handleError(connection, error));
    // An error that ends the stream is emitted in the same turn, and takes precedence.
    call.on("end", () => setImmediate(() => this.#failOver(connection, "it ended the stream")));
    this.#startTimeout(connection);
    // The others wait for its welcome, which shows that the node is working.
    openChannel(connection, first);
  }

  /** Pings would wake a resting process more often than its keepalives do. */
  readonly #pingIntervalMs = (): number =>
    this.#connection?.isWelcomed === true && this.#connection.stream.isResting
      ? RESTING_PING_INTERVAL_MS
      : PING_INTERVAL_MS;

  /** A node has accepted a connection that had timed out. */
  #switchTo(node: string): void {
    if (this.#connection !== undefined && isConnected(this.#connection.client)) return;
    this.#disconnect()?.stream.call.cancel();
    this.#connect(node);
  }

  #lookUpNodes(): void {
    this.#options.directory.refresh?.();
    if (this.#lookupCount % LOOKUPS_PER_WARNING === 1)
      for (const member of this.#members) member.onNoNodes();
    this.#lookupCount += 1;
    this.#timer = setTimeout(() => this.#connect(), LOOKUP_INTERVAL_MS);
  }

  #handleResponse(connection: Connection, response: WorkResponse): void {
    let restartsTimeout = false;
    for (const message of messagesOf(response)) {
      const [{ kind }, channel] = [message, connection.stream.channelOf(message)];
      if (this.#connection !== connection) return;
      if (channel === undefined || kind === undefined || kind.$case === "batch") continue;
      if (kind.$case === "closed") this.#reject(channel.worker, kind.value);
      else if (this.#handleMessage(connection, channel, kind)) restartsTimeout = true;
    }
    if (restartsTimeout && this.#connection === connection) this.#startTimeout(connection);
  }

  /** Returns whether the message restarts the timeout. */
  #handleMessage(
    connection: Connection,
    channel: Channel<StreamMember>,
    message: ToWorker,
  ): boolean {
    if (message.$case === "welcome") {
      this.#handleWelcome(connection, channel, message.value);
      return true;
    }
    if (message.$case === "incomingBytes") {
      connection.incomingBytes = message.value;
      return false;
    }
    if (message.$case === "assignments") this.#reconnectMs.delete(channel.worker);
    let restartsTimeout = false;
    const ageMs = performance.now() - connection.sinceMs;
    if (message.$case !== "lease" || ageMs > PROGRESS_AFTER_MS) {
      connection.hasProgressed = true;
      this.#failures = 0;
    }
    if (message.$case === "lease") {
      const { leaseMs, reconnectMs } = message.value;
      const startsRound = connection.awaited.size === 0;
      if (startsRound) {
        for (const [member, { isResting }] of connection.stream.channels)
          if (!isResting) connection.awaited.add(member);
      }
      const sentAtMs = channel.acknowledge(message.value);
      if (startsRound && sentAtMs !== undefined) this.#recordResponseTime(sentAtMs);
      this.#leaseMs = startsRound ? leaseMs : Math.min(this.#leaseMs, leaseMs);
      if (reconnectMs === undefined) this.#reconnectMs.delete(channel.worker);
      else this.#reconnectMs.set(channel.worker, reconnectMs);
      if (ageMs > TIMEOUT_RESET_MS) this.#timeoutCount = 0;
      restartsTimeout = connection.awaited.delete(channel.worker);
    } else if (message.$case === "assignments" && connection.incomingBytes > 0) {
      connection.incomingBytes = 0;
      connection.smallAssignments = 0;
      restartsTimeout = true;
    } else if (message.$case === "assignments") {
      connection.smallAssignments += 1;
      if (connection.smallAssignments === MOVE_AFTER_ASSIGNMENTS)
        void this.#moveToLeader(connection);
    }
    channel.worker.onMessage(message);
    return restartsTimeout;
  }

  #handleWelcome(
    connection: Connection,
    channel: Channel<StreamMember>,
    welcome: WorkerWelcome,
  ): void {
    const { leaseMs, longLeaseMs = leaseMs, nodes, shared = false } = welcome;
    const { stream } = connection;
    // With a long lease, the worker can afford to wait for a busy leader, which delays every node equally.
    const spareMs = Math.min(INITIAL_TIMEOUT_MS, longLeaseMs * LONG_LEASE_SHARE);
    const timeoutMs = Math.max(Math.min(leaseMs, longLeaseMs) * TIMEOUT_LEASE_SHARE, spareMs);
    this.#timeoutMs = stream.isShared
      ? Math.min(this.#timeoutMs ?? timeoutMs, timeoutMs)
      : timeoutMs;
    // The node lists itself first, perhaps under another address. Move it last, so that it is not tried next.
    const [selfAddress = connection.node, ...others] = nodes;
    this.#advertisedNodes = [...new Set([connection.node, ...others, selfAddress])];
    this.#rotation.markReached(connection.node);
    this.#standbys.recordWelcome(nodes);
    resolveAllInAdvance(this.nodes);
    if (!connection.isWelcomed) this.#recordResponseTime(connection.sinceMs);
    connection.isWelcomed = channel.isWelcomed = true;
    connection.smallAssignments = 0;
    this.#leaseMs ||= longLeaseMs;
    if (shared && !stream.isShared) {
      stream.isShared = true;
      for (const member of this.#members)
        if (!stream.channels.has(member)) openChannel(connection, member);
    }
    if (this.#members.has(channel.worker)) channel.worker.onWelcome(welcome, channel);
  }

  async #rejectIfTooOld(): Promise<void> {
    const { channel = credentials.createInsecure() } = this.#options;
    const client = this.#connection?.client;
    const version = client && (await findOldVersion(client, channel).catch(() => undefined));
    if (version === undefined) return;
    for (const member of this.#members) this.#reject(member, meshTooOldMessage(version));
  }

  async #moveToLeader(connection: Connection): Promise<void> {
    const { channel = credentials.createInsecure() } = this.#options;
    const leader = await findOtherLeader(connection.node, channel).catch(() => undefined);
    const mayMove = this.#members.values().every((member) => member.mayMove());
    if (leader === undefined || this.#connection !== connection || !mayMove) return;
    void this.#disconnect()?.stream.end();
    this.#connect(leader);
  }

  #reject(member: StreamMember, message: string): void {
    void this.remove(member);
    member.onRejected(message);
  }

  #recordResponseTime(sentMs: number): void {
    this.#responseMs = Math.max(performance.now() - sentMs, this.#responseMs * RESPONSE_TIME_DECAY);
  }

  /** Starts the timeout for the next lease. */
  #startTimeout(connection: Connection): void {
    clearTimeout(this.#timer);
    if (connection.isWelcomed && connection.stream.isResting) return;
    const ms =
      this.#timeoutMs === undefined
        ? INITIAL_TIMEOUT_MS
        : Math.max(this.#timeoutMs, this.#responseMs * MIN_TIMEOUT_ROUND_TRIPS);
    // An address that is firewalled, or whose machine is dead, must not delay the return to one that works.
    const connectMs = Math.min(MAX_TIMEOUT_MS, ms * (1 + this.#failures / 8));
    const leaseMs = this.#rotation.isUnconfirmed(connection.node)
      ? connectMs
      : Math.min(MAX_TIMEOUT_MS, ms * 2 ** this.#timeoutCount);
    const firstMs = connection.isWelcomed ? leaseMs : Math.min(connectMs, leaseMs);
    connection.extensionMs = leaseMs - firstMs;
    // An election delays every node equally, and must not make a large fleet reconnect. If the fleet's handshakes are
    // what slows the nodes down, only a growing wait lets them recover.
    const patienceMs = Math.min(MAX_PATIENCE_MS, this.#patienceMs * 2 ** this.#timeoutCount);
    this.#scheduleTimeoutStep(connection, (patienceMs + firstMs) / TIMEOUT_STEPS, 0);
  }

  /**
   * After a CPU stall, the timer fires before pending messages are read, and no keepalive was sent meanwhile.
   * That time is not counted against the node.
   */
  #scheduleTimeoutStep(connection: Connection, stepMs: number, steps: number): void {
    clearTimeout(this.#timer);
    const sinceMs = performance.now();
    this.#timer = setTimeout(() => {
      // The member that expected a lease has left.
      if (connection.isWelcomed && connection.stream.isResting) return;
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
  #transferMs({ stream, incomingBytes }: Connection): number {
    const ms = (stream.unconfirmedBytes + incomingBytes) / SLOW_LINK_BYTES_PER_MS;
    return this.#timeoutCount === 0
      ? Math.min(ms, this.#leaseMs / 2)
      : Math.min(2 * ms, this.#leaseMs);
  }

  #handleError(connection: Connection, error: ServiceError): void {
    if (this.#connection !== connection) return;
    const isFinal =
      error.code === status.INVALID_ARGUMENT || error.code === status.PERMISSION_DENIED;
    if (isFinal && problemOf(error) !== undefined) {
      for (const member of connection.stream.channels.keys()) this.#reject(member, error.details);
      return;
    }
    const isReset = connection.isWelcomed && problemOf(error) === undefined;
    if (isReset) for (const member of this.#members) member.onReset(connection.node);
    if (isReset && connection.hasProgressed) {
      this.#disconnect();
      this.#connect(connection.node);
      return;
    }
    this.#failOver(connection, reasonOf(error).replace(/\.$/, ""), isReset);
  }

  #failOver(connection: Connection, reason: string, isReset = false): void {
    if (this.#connection !== connection) return;
    this.#disconnect()?.stream.call.cancel();
    this.#failures += 1;
    const rounds = Math.floor(this.#failures / Math.max(1, this.nodes.length));
    for (const member of this.#members) member.onStreamFailed(connection.node, reason, rounds > 0);
    if (rounds > 0) this.#options.directory.refresh?.();
    const backoffMs = rounds === 0 ? 0 : Math.min(MAX_BACKOFF_MS, INITIAL_BACKOFF_MS * 2 ** rounds);
    // A reset shows that the address is reachable, which the others may not be.
    const next = isReset && this.#failures <= MAX_RESETS_AT_NODE ? connection.node : undefined;
    // When a node fails, the workers with tasks reconnect first, and the others spread out their handshakes.
    const spreadMs = this.#patienceMs * this.#options.random();
    const connect = (): void => this.#connect(next);
    if (spreadMs > 0) this.#reconnect = connect;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(connect, spreadMs + backoffMs * (0.5 + this.#options.random() / 2));
  }

  #disconnect(): Connection | undefined {
    const connection = this.#connection;
    this.#connection = undefined;
    for (const [member, channel] of connection?.stream.channels ?? [])
      if (channel.isWelcomed) member.onDisconnected(channel);
    if (connection !== undefined) this.#standbys.release(connection.node, connection.client);
    return connection;
  }
}

function openChannel({ stream }: Connection, member: StreamMember): void {
  stream.open(member).send({ $case: "hello", value: member.hello(true) });
}
