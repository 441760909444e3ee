// A bounded pool of connections to other nodes for forwarded calls, with one channel per address.
import {
  type ChannelCredentials,
  type ClientOptions,
  connectivityState,
  credentials,
  type Interceptor,
  InterceptingCall,
  Metadata,
  status,
} from "@grpc/grpc-js";
import type { UnaryName } from "../../contract/operations.js";
import { ChaosServiceClient } from "../../gen/mesh/v1/chaos_service.js";
import { ClusterServiceClient } from "../../gen/mesh/v1/cluster_service.js";
import { LivenessServiceClient } from "../../gen/mesh/v1/liveness_service.js";
import { MembershipServiceClient } from "../../gen/mesh/v1/membership_service.js";
import { PresenceServiceClient } from "../../gen/mesh/v1/presence_service.js";
import { QueueServiceClient } from "../../gen/mesh/v1/queue_service.js";
import { ScheduleServiceClient } from "../../gen/mesh/v1/schedule_service.js";
import { StreamServiceClient } from "../../gen/mesh/v1/stream_service.js";
import {
  type RecordStepsRequest,
  type RecordStepsResponse,
  type SubmitTasksRequest,
  type SubmitTasksResponse,
  TaskServiceClient,
  TaskServiceService,
} from "../../gen/mesh/v1/task_service.js";
import { CallStream, MAX_CALLS_IN_FLIGHT, RESPONSE_GRACE_MS } from "./call-stream.js";
import { onBehalfOf, type Caller, identityInterceptor } from "./caller-identity.js";
import { NODE_CHANNEL_OPTIONS } from "./channel-options.js";
import { type FrequentCalls, frequentCallsOf } from "./frequent-calls.js";

/** Only leaders are called, so all pooled peers but one are former leaders. */
const MAX_POOLED_PEERS = 8;

/** The services of one other node. */
export interface PeerClients {
  readonly tasks: TaskServiceClient;
  readonly streams: StreamServiceClient;
  readonly cluster: ClusterServiceClient;
  readonly schedules: ScheduleServiceClient;
  readonly queues: QueueServiceClient;
  readonly membership: MembershipServiceClient;
  readonly liveness: LivenessServiceClient;
  readonly presence: PresenceServiceClient;
  readonly chaos: ChaosServiceClient;
  readonly submissions: CallStream<SubmitTasksRequest, SubmitTasksResponse>;
  readonly steps: CallStream<RecordStepsRequest, RecordStepsResponse>;
  readonly frequent: ReadonlyMap<UnaryName, FrequentCalls>;
}

export interface ClientPoolOptions {
  /** A function is called for each new connection. Default: no TLS. */
  readonly credentials?: ChannelCredentials | (() => ChannelCredentials | undefined) | undefined;
  /** Above this limit, the least recently used connection is closed. Default `MAX_POOLED_PEERS`. */
  readonly maxPeers?: number;
  /** Pings at this interval, and only while calls are in flight. Default: as in `NODE_CHANNEL_OPTIONS`. */
  readonly pingEveryMs?: number;
  /** The identity sent with each call. Default: none, as for a client. */
  readonly caller?: Caller | undefined;
}

/** The nodes, by host:port. */
export interface PeerPool {
  clientsFor(address: string): PeerClients;
}

/** The lifetime of a channel that is opened after its pool was closed. */
const LATE_CHANNEL_LIFETIME_MS = 10_000;
/** Limits the handshakes while a name keeps leading to the wrong node. */
const MIN_DISCARDED_AGE_MS = 1_000;

export class ClientPool implements PeerPool {
  readonly #maxPeers: number;
  /** Least recently used first. */
  readonly #peers = new Map<string, PeerClients>();
  readonly #openedAtMs = new WeakMap<PeerClients, number>();
  readonly #credentialsOption: ClientPoolOptions["credentials"];
  readonly #insecure = credentials.createInsecure();
  readonly #interceptors: Interceptor[];
  readonly #channelOptions: Partial<ClientOptions>;
  #isClosed = false;

  constructor(options: ClientPoolOptions = {}) {
    const { caller, pingEveryMs } = options;
    this.#channelOptions = {
      ...NODE_CHANNEL_OPTIONS,
      ...(pingEveryMs === undefined
        ? {}
        : { "grpc.keepalive_time_ms": pingEveryMs, "grpc.keepalive_permit_without_calls": 0 }),
    };
    this.#maxPeers = options.maxPeers ?? MAX_POOLED_PEERS;
    this.#credentialsOption = options.credentials;
    const identity = caller === undefined ? [] : [identityInterceptor(caller)];
    this.#interceptors = [completeOnResponse, ...identity];
  }

  /**
   * Returns the clients for the node at an address. They share one channel, opened on first use. Above the
   * limit, the least recently used peer is closed.
   */
  clientsFor(address: string): PeerClients {
    const peer = this.#peers.get(address) ?? this.#openChannel(address);
    this.#peers.delete(address);
    this.#peers.set(address, peer);
    for (const [oldest, unused] of this.#peers) {
      if (this.#peers.size <= this.#maxPeers) break;
      this.#peers.delete(oldest);
      closePeer(unused);
    }
    return peer;
  }

  /**
   * Closes a channel that seems to lead to another node than its address names, so that the next call resolves the
   * name again. Machines can swap IP addresses before DNS shows it, and the connection would then never break.
   */
  discard(address: string): void {
    const peer = this.#peers.get(address);
    if (peer === undefined) return;
    if (performance.now() - (this.#openedAtMs.get(peer) ?? 0) < MIN_DISCARDED_AGE_MS) return;
    this.#peers.delete(address);
    closePeer(peer);
  }

  /**
   * Returns a view of the same connections whose calls are made on behalf of another caller.
   * @param caller as formatted by `callerText`
   */
  forCaller(caller: string): PeerPool {
    const interceptors = [...this.#interceptors, onBehalfOf(caller)];
    const cache = new WeakMap<PeerClients, PeerClients>();
    return {
      clientsFor: (address) => {
        const peer = this.clientsFor(address);
        const callerClients =
          cache.get(peer) ?? this.#createClients(address, peer.tasks, interceptors);
        cache.set(peer, callerClients);
        return callerClients;
      },
    };
  }

  /** Closes every channel. Calls in flight run to completion. */
  close(): void {
    this.#isClosed = true;
    for (const peer of this.#peers.values()) closePeer(peer);
    this.#peers.clear();
  }

  get #credentials(): ChannelCredentials {
    return (
      (typeof this.#credentialsOption === "function"
        ? this.#credentialsOption()
        : this.#credentialsOption) ?? this.#insecure
    );
  }

  #openChannel(address: string): PeerClients {
    // A call that was in flight may still try another node. Its channel would otherwise reconnect forever.
    if (this.#isClosed) setTimeout(() => this.close(), LATE_CHANNEL_LIFETIME_MS).unref();
    const interceptors = this.#interceptors;
    const tasks = new TaskServiceClient(address, this.#credentials, {
      ...this.#channelOptions,
      interceptors,
    });
    const peer = { ...this.#createClients(address, tasks, interceptors), tasks };
    this.#openedAtMs.set(peer, performance.now());
    return peer;
  }

  #createClients(
    address: string,
    channelOwner: TaskServiceClient,
    interceptors: Interceptor[],
  ): PeerClients {
    const shared = { channelOverride: channelOwner.getChannel(), interceptors };
    const tasks = new TaskServiceClient(address, this.#credentials, shared);
    const streams = new StreamServiceClient(address, this.#credentials, shared);
    const cluster = new ClusterServiceClient(address, this.#credentials, shared);
    const schedules = new ScheduleServiceClient(address, this.#credentials, shared);
    const queues = new QueueServiceClient(address, this.#credentials, shared);
    const membership = new MembershipServiceClient(address, this.#credentials, shared);
    const liveness = new LivenessServiceClient(address, this.#credentials, shared);
    const presence = new PresenceServiceClient(address, this.#credentials, shared);
    const chaos = new ChaosServiceClient(address, this.#credentials, shared);
    return {
      ...{ tasks, streams, cluster, schedules, queues, membership, liveness, presence, chaos },
      // Calls that wait for Redis must not fill the stream on which the next one is sent.
      submissions: new CallStream(tasks, TaskServiceService.streamSubmissions, {
        graceMs: RESPONSE_GRACE_MS,
        maxCalls: MAX_CALLS_IN_FLIGHT,
      }),
      steps: new CallStream(tasks, TaskServiceService.streamSteps),
      frequent: frequentCallsOf(tasks),
    };
  }
}

/** Calls in flight still finish. */
function closePeer({ tasks, submissions, steps, frequent }: PeerClients): void {
  submissions.close();
  steps.close();
  for (const { stream } of frequent.values()) stream.close();
  tasks.close();
}

/**
 * Resolves to true once the peer is connected, or false if it cannot be reached by `deadlineMs`. Call it before
 * sending, so that a connection failure proves that the call did not arrive.
 */
export async function waitForConnection(
  peer: { readonly tasks: Pick<TaskServiceClient, "getChannel"> },
  deadlineMs: number,
): Promise<boolean> {
  const channel = peer.tasks.getChannel();
  let triedToConnect = false;
  for (;;) {
    // A closed channel that is asked to connect does so, and nothing would close it again.
    const isOpen = channel.getConnectivityState(false) !== connectivityState.SHUTDOWN;
    const state = channel.getConnectivityState(isOpen);
    switch (state) {
      case connectivityState.READY:
        return true;
      case connectivityState.SHUTDOWN:
        return false;
      case connectivityState.TRANSIENT_FAILURE:
        // A fresh failure is final. After an older one, wait for a new attempt.
        if (triedToConnect) return false;
        break;
      case connectivityState.IDLE:
      case connectivityState.CONNECTING:
        // An attempt may fail too quickly for CONNECTING to be observed.
        triedToConnect = true;
        break;
    }
    const changed = await new Promise<boolean>((resolve) => {
      channel.watchConnectivityState(state, deadlineMs, (error) => {
        resolve(error === undefined);
      });
    });
    if (!changed) return false;
  }
}

/**
 * Completes a unary call as soon as its response arrives. The status follows in a separate packet, several
 * event loop iterations later. It adds nothing, because a node responds only after doing the work.
 */
const completeOnResponse: Interceptor = (options, nextCall) => {
  const call = nextCall(options);
  if (options.method_definition.responseStream) return new InterceptingCall(call);
  return new InterceptingCall(call, {
    start: (metadata, listener, next) => {
      next(metadata, {
        // Null means that no response arrived.
        onReceiveMessage: (message: unknown, forward) => {
          forward(message);
          if (message === null) return;
          // The real status arrives later and is ignored.
          listener.onReceiveStatus({ code: status.OK, details: "OK", metadata: new Metadata() });
        },
      });
    },
  });
};
