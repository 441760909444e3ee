// Connections to other nodes for forwarded calls: one channel per address, a bounded number of them.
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
import { ChaosServiceClient } from "../../gen/mesh/v1/chaos_service.js";
import { ClusterServiceClient } from "../../gen/mesh/v1/cluster_service.js";
import { LivenessServiceClient } from "../../gen/mesh/v1/liveness_service.js";
import { MembershipServiceClient } from "../../gen/mesh/v1/membership_service.js";
import { PresenceServiceClient } from "../../gen/mesh/v1/presence_service.js";
import { QueueServiceClient } from "../../gen/mesh/v1/queue_service.js";
import { ScheduleServiceClient } from "../../gen/mesh/v1/schedule_service.js";
import {
  type RecordStepsRequest,
  type RecordStepsResponse,
  type SubmitTasksRequest,
  type SubmitTasksResponse,
  TaskServiceClient,
  TaskServiceService,
} from "../../gen/mesh/v1/task_service.js";
import { CallStream } from "./call-stream.js";
import { callingFor, type Caller, introducing } from "./caller-identity.js";
import { NODE_CHANNEL_OPTIONS } from "./channel-options.js";

/** Only leaders are called, so past leaders are all that is kept beyond one. */
export const MAX_POOLED_PEERS = 8;

/** The services of one other node. */
export interface PeerClients {
  readonly tasks: TaskServiceClient;
  readonly cluster: ClusterServiceClient;
  readonly schedules: ScheduleServiceClient;
  readonly queues: QueueServiceClient;
  readonly membership: MembershipServiceClient;
  readonly liveness: LivenessServiceClient;
  readonly presence: PresenceServiceClient;
  readonly chaos: ChaosServiceClient;
  /** These require `CALL_STREAMS_SINCE`. */
  readonly submissions: CallStream<SubmitTasksRequest, SubmitTasksResponse>;
  readonly steps: CallStream<RecordStepsRequest, RecordStepsResponse>;
}

export interface ClientPoolOptions {
  /** A function is called for each new connection. Default: no TLS. */
  readonly credentials?: ChannelCredentials | (() => ChannelCredentials | undefined) | undefined;
  /** Past it the connection that was not used for longest is closed. Default `MAX_POOLED_PEERS`. */
  readonly maxPeers?: number;
  /** While calls are under way a peer is asked so often whether it lives; default: as `NODE_CHANNEL_OPTIONS`. */
  readonly pingEveryMs?: number;
  /** Who calls, told with each call. Default: nobody in particular, such as a client. */
  readonly caller?: Caller | undefined;
}

/** The nodes, by host:port. */
export interface PeerPool {
  at(address: string): PeerClients;
}

/** The lifetime of a channel that is opened after its pool was closed. */
const LATE_CHANNEL_MS = 10_000;

export class ClientPool implements PeerPool {
  readonly #maxPeers: number;
  /** In the order of use, the longest unused first. */
  readonly #peers = new Map<string, PeerClients>();
  readonly #given: ClientPoolOptions["credentials"];
  readonly #insecure = credentials.createInsecure();
  readonly #interceptors: Interceptor[];
  readonly #channelOptions: Partial<ClientOptions>;
  #isClosed = false;

  constructor(options: ClientPoolOptions = {}) {
    const { caller, pingEveryMs } = options;
    this.#channelOptions = {
      ...NODE_CHANNEL_OPTIONS,
      ...(pingEveryMs === undefined ? {} : { "grpc.keepalive_time_ms": pingEveryMs }),
    };
    this.#maxPeers = options.maxPeers ?? MAX_POOLED_PEERS;
    this.#given = options.credentials;
    const introductions = caller === undefined ? [] : [introducing(caller)];
    this.#interceptors = [takingResponsesAtOnce, ...introductions];
  }

  /**
   * The clients of the node at an address, which share one channel; opened when first asked for.
   * The peer that was not asked for longest is closed past the bound.
   */
  at(address: string): PeerClients {
    const peer = this.#peers.get(address) ?? this.#open(address);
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
   * The same connections, for calls that are made for somebody else: each says for whom.
   * @param caller as `callerText` writes it
   */
  callingFor(caller: string): PeerPool {
    const interceptors = [...this.#interceptors, callingFor(caller)];
    const known = new WeakMap<PeerClients, PeerClients>();
    return {
      at: (address) => {
        const peer = this.at(address);
        const own = known.get(peer) ?? this.#clientsOver(address, peer.tasks, interceptors);
        known.set(peer, own);
        return own;
      },
    };
  }

  /** Closes every channel; calls under way go on to their end. */
  close(): void {
    this.#isClosed = true;
    for (const peer of this.#peers.values()) closePeer(peer);
    this.#peers.clear();
  }

  get #credentials(): ChannelCredentials {
    return (typeof this.#given === "function" ? this.#given() : this.#given) ?? this.#insecure;
  }

  #open(address: string): PeerClients {
    // A call that was in flight may still try another node. Its channel would otherwise reconnect forever.
    if (this.#isClosed) setTimeout(() => this.close(), LATE_CHANNEL_MS).unref();
    const interceptors = this.#interceptors;
    const tasks = new TaskServiceClient(address, this.#credentials, {
      ...this.#channelOptions,
      interceptors,
    });
    return { ...this.#clientsOver(address, tasks, interceptors), tasks };
  }

  #clientsOver(address: string, open: TaskServiceClient, interceptors: Interceptor[]): PeerClients {
    const shared = { channelOverride: open.getChannel(), interceptors };
    const tasks = new TaskServiceClient(address, this.#credentials, shared);
    const cluster = new ClusterServiceClient(address, this.#credentials, shared);
    const schedules = new ScheduleServiceClient(address, this.#credentials, shared);
    const queues = new QueueServiceClient(address, this.#credentials, shared);
    const membership = new MembershipServiceClient(address, this.#credentials, shared);
    const liveness = new LivenessServiceClient(address, this.#credentials, shared);
    const presence = new PresenceServiceClient(address, this.#credentials, shared);
    const chaos = new ChaosServiceClient(address, this.#credentials, shared);
    return {
      ...{ tasks, cluster, schedules, queues, membership, liveness, presence, chaos },
      submissions: new CallStream(tasks, TaskServiceService.streamSubmissions),
      steps: new CallStream(tasks, TaskServiceService.streamSteps),
    };
  }
}

/** Calls in flight still finish. */
function closePeer({ tasks, submissions, steps }: PeerClients): void {
  submissions.close();
  steps.close();
  tasks.close();
}

/**
 * True once the peer is connected, false where it cannot be reached by `deadlineMs`. Asked before a
 * call is sent, so that a call that fails for want of a connection is known not to have arrived.
 */
export async function isConnected(
  peer: { readonly tasks: Pick<TaskServiceClient, "getChannel"> },
  deadlineMs: number,
): Promise<boolean> {
  const channel = peer.tasks.getChannel();
  let triedToConnect = false;
  for (;;) {
    const state = channel.getConnectivityState(true);
    switch (state) {
      case connectivityState.READY:
        return true;
      case connectivityState.SHUTDOWN:
        return false;
      case connectivityState.TRANSIENT_FAILURE:
        // A failure of this very moment is an answer; an old one is worth waiting for a new try.
        if (triedToConnect) return false;
        break;
      case connectivityState.IDLE:
      case connectivityState.CONNECTING:
        // A try may fail so soon that it is never seen under way.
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

// A unary call is over for its caller as soon as the answer is there. The status that follows comes in a packet of
// its own, some turns of the node's event loop later, and says nothing new: a node answers only what it has done.

/** For the channels of who waits for answers. */
const takingResponsesAtOnce: Interceptor = (options, nextCall) => {
  const call = nextCall(options);
  if (options.method_definition.responseStream) return new InterceptingCall(call);
  return new InterceptingCall(call, {
    start: (metadata, listener, next) => {
      next(metadata, {
        // Null stands for an answer that did not come.
        onReceiveMessage: (message: unknown, goOn) => {
          goOn(message);
          if (message === null) return;
          // The one that is sent comes second, and is let go.
          listener.onReceiveStatus({ code: status.OK, details: "OK", metadata: new Metadata() });
        },
      });
    },
  });
};
