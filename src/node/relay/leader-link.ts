// Connects a worker, the node's own or an external one attached to it, to the current leader: by a
// stream to another node, or directly if this node leads. It reconnects when the leader changes or
// the stream breaks.
import { type ChannelCredentials, credentials } from "@grpc/grpc-js";
import { QueueError } from "../../contract/errors.js";
import {
  type LeaseGrant,
  type WorkerHello,
  WorkerServiceClient,
} from "../../gen/mesh/v1/worker_service.js";
import { type Caller, identityInterceptors } from "../../rpc/transport/caller-identity.js";
import { NODE_CHANNEL_OPTIONS } from "../../rpc/transport/channel-options.js";
import type { Leadership } from "../api/handlers.js";
import {
  deliverToSession,
  type WorkerSession,
  type WorkerSessions,
} from "../api/workers/worker-attach-service.js";
import { reportMessages } from "../../worker/agent/outboxes.js";
import type { LeaderChannel } from "../../worker/agent/worker-agent.js";
import type {
  Connection,
  ConnectionListener,
  LinkMessage,
  SharedAttachStream,
} from "./shared-attach-stream.js";

const RECONNECT_DELAY_MS = 100;

export interface LinkChannel extends LeaderChannel {
  /** Whether the leader is reading too slowly. The agent's `onDrain` is called once it catches up. */
  readonly isFull: boolean;
}

/** The worker side of the link. */
export interface LinkedAgent {
  attached(channel: LinkChannel): void;
  /** Called when the channel accepts writes again. */
  onDrain?(): void;
  /** A lease that was granted over the channel remains valid. */
  detached(channel: LinkChannel): void;
  leaseGranted(lease: LeaseGrant): void;
}

export interface LeaderLinkOptions {
  readonly agent: LinkedAgent;
  /** Serves the worker while this node leads. */
  readonly sessions: WorkerSessions;
  readonly leadership: () => Leadership;
  readonly hello: () => WorkerHello;
  /** Identifies this node's mesh on each stream. */
  readonly caller?: Caller | undefined;
  /** Default: no TLS. */
  readonly credentials?: ChannelCredentials | undefined;
  readonly stream: SharedAttachStream;
}

interface Attachment {
  readonly leader: string;
  readonly channel: LinkChannel;
  readonly connection: Connection;
}

export class LeaderLink {
  readonly #options: LeaderLinkOptions;
  #attachment: Attachment | undefined;
  #retryTimer: NodeJS.Timeout | undefined;
  #isStopped = false;

  constructor(options: LeaderLinkOptions) {
    this.#options = options;
  }

  /** Call when the leader may have changed. */
  follow(): void {
    if (this.#isStopped) return;
    const leadership = this.#options.leadership();
    const leader =
      leadership.kind === "other" ? `${leadership.id}@${leadership.address}` : leadership.kind;
    if (this.#attachment !== undefined && this.#attachment.leader === leader) return;
    this.#close();
    if (leadership.kind === "unknown") return;
    const attachment = this.#attachTo(leader, leadership);
    this.#attachment = attachment;
    this.#options.agent.attached(attachment.channel);
  }

  /** Sends the updated hello to the leader. */
  resendHello(): void {
    this.#attachment?.connection.send({ $case: "hello", value: this.#options.hello() });
  }

  /** Closes the stream to the leader permanently. */
  stop(): void {
    this.#isStopped = true;
    this.#close();
  }

  #close(): void {
    clearTimeout(this.#retryTimer);
    const attachment = this.#attachment;
    this.#attachment = undefined;
    if (attachment === undefined) return;
    this.#options.agent.detached(attachment.channel);
    attachment.connection.close();
  }

  #attachTo(leader: string, target: Exclude<Leadership, { kind: "unknown" }>): Attachment {
    const { agent, sessions } = this.#options;
    const isCurrent = (): boolean => this.#attachment?.channel === channel;
    const listener: ConnectionListener = {
      leaseGranted: (lease) => agent.leaseGranted(lease),
      onDrain: () => {
        if (isCurrent()) agent.onDrain?.();
      },
      onClose: () => {
        if (isCurrent()) this.#disconnectAndRetry();
      },
    };
    const connection =
      target.kind === "self"
        ? connectLocally(sessions, listener)
        : connectByStream(this.#options, target, listener);
    const send = (message: LinkMessage): void => connection.send(message);
    const channel: LinkChannel = {
      get isFull() {
        return connection.isFull();
      },
      sendKeepalive: (value) => send({ $case: "keepalive", value }),
      sendProgress: (tasks) => send({ $case: "progress", value: { tasks: [...tasks] } }),
      sendLogs: (tasks) => send({ $case: "logs", value: { tasks: [...tasks] } }),
      sendReports: (reports) => {
        for (const part of reportMessages(reports)) {
          send({ $case: "reports", value: { reports: [...part] } });
        }
      },
    };
    send({ $case: "hello", value: this.#options.hello() });
    return { leader, channel, connection };
  }

  #disconnectAndRetry(): void {
    this.#close();
    if (this.#isStopped) return;
    this.#retryTimer = setTimeout(() => this.follow(), RECONNECT_DELAY_MS);
  }
}

function connectByStream(
  options: LeaderLinkOptions,
  { id, address }: { readonly id: string; readonly address: string },
  listener: ConnectionListener,
): Connection {
  const channelCredentials = options.credentials ?? credentials.createInsecure();
  const dial = (): WorkerServiceClient =>
    new WorkerServiceClient(address, channelCredentials, {
      ...NODE_CHANNEL_OPTIONS,
      "grpc.use_local_subchannel_pool": 1,
      interceptors: identityInterceptors(options.caller, id),
    });
  return options.stream.connect(`${id}@${address}`, dial, listener);
}

/** Each message is delivered in a microtask, so that neither side is re-entered, as with a stream. */
function connectLocally(sessions: WorkerSessions, listener: ConnectionListener): Connection {
  let session: WorkerSession | undefined;
  let isOpen = true;
  const defer = (action: () => void): void =>
    void Promise.resolve().then(() => {
      if (isOpen) action();
    });
  const disconnect = (): void => {
    isOpen = false;
    if (session !== undefined) sessions.detached(session);
    listener.onClose();
  };
  const attach = (hello: WorkerHello): void => {
    const newSession: WorkerSession = {
      nodeId: hello.nodeId,
      hello,
      sendLease: (sequence, lease) => defer(() => listener.leaseGranted({ sequence, ...lease })),
      close: () => defer(disconnect),
    };
    try {
      sessions.attached(newSession);
      session = newSession;
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      disconnect();
    }
  };
  return {
    isFull: () => false,
    send: (message) =>
      defer(() => {
        if (session !== undefined) deliverToSession(sessions, session, message);
        else if (message.$case === "hello") attach(message.value);
      }),
    close: () => defer(disconnect),
  };
}
