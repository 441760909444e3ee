// Implements mesh.v1.WorkerService. Each node's stream to the leader becomes a worker session.
import type { Metadata, ServerDuplexStream } from "@grpc/grpc-js";
import {
  type AttachRequest,
  type AttachResponse,
  type LeaseGrant,
  type TaskLog,
  type TaskProgress,
  type TaskReport,
  type WorkerHello,
  type WorkerKeepalive,
  type WorkerServiceServer,
  WorkerServiceService,
} from "../../../gen/mesh/v1/worker_service.js";
import { isExternalWorker } from "../../../contract/input/identifiers.js";
import { notLeaderError, QueueError } from "../../../contract/errors.js";
import { limitRequestSize } from "../server/strict-decoding.js";
import { requireCertifiedName } from "../server/call-gate.js";
import type { TransportLogger } from "../../../rpc/transport/status.js";
import { MAX_ATTACH_MESSAGE_BYTES } from "../../../rpc/transport/fixed-limits.js";
import type { LeadershipView } from "../handlers.js";
import { BidiStream, type StreamListener } from "../server/bidi-stream.js";
import { MAX_NODE_WORKERS } from "../../../contract/worker-protocol.js";
import { serveChannels, withChannels, type WorkerChannel } from "./worker-channels.js";
import type { ServiceBinding } from "../../../rpc/transport/caller-identity.js";

/** One attached worker, from its first hello to the end of its stream. */
export interface WorkerSession {
  readonly nodeId: string;
  /** The first hello. Later ones arrive through `WorkerSessions.hello`. */
  readonly hello: WorkerHello;
  /**
   * Responds to the keepalive with this `sequence`. Dropped if the worker is not reading, because the response
   * to its next keepalive is more useful than a delayed one.
   */
  sendLease(sequence: number, lease: Omit<LeaseGrant, "sequence">): void;
  /** Ends the stream with FAILED_PRECONDITION and `reason`; `detached` follows. */
  close(reason: string): void;
}

/**
 * The leader's callbacks for worker sessions. `attached` is called first and `detached` last, once each. A node
 * that reconnects before its old stream is seen to end briefly has two sessions.
 */
export interface WorkerSessions {
  /** May throw QueueError to reject the worker, in which case `detached` is not called. */
  attached(session: WorkerSession): void;
  /** The worker's description changed. */
  hello(session: WorkerSession, hello: WorkerHello): void;
  keepalive(session: WorkerSession, keepalive: WorkerKeepalive): void;
  reports(session: WorkerSession, reports: readonly TaskReport[]): void;
  progress(session: WorkerSession, progress: readonly TaskProgress[]): void;
  /** Log lines from the worker's handlers. */
  logs(session: WorkerSession, logs: readonly TaskLog[]): void;
  detached(session: WorkerSession): void;
}

export interface WorkerAttachOptions {
  readonly leadership: LeadershipView;
  readonly sessions: WorkerSessions;
  readonly log: TransportLogger;
  /** Default 32 MiB. */
  readonly maxMessageBytes?: number;
}

/** Serves Attach while this node leads, and ends every stream when it steps down. */
export function createWorkerAttachService(options: WorkerAttachOptions): ServiceBinding {
  const implementation: WorkerServiceServer = { attach: (call) => serveAttach(call, options) };
  const maxBytes = options.maxMessageBytes ?? MAX_ATTACH_MESSAGE_BYTES;
  const attach = withChannels(WorkerServiceService.attach);
  return { definition: limitRequestSize({ attach }, maxBytes), implementation };
}

/** Dispatches a message that follows a worker's first hello. */
export function deliverToSession(
  sessions: WorkerSessions,
  session: WorkerSession,
  message: NonNullable<AttachRequest["kind"]>,
): void {
  switch (message.$case) {
    case "hello":
      sessions.hello(session, message.value);
      return;
    case "keepalive":
      sessions.keepalive(session, message.value);
      return;
    case "reports":
      sessions.reports(session, message.value.reports);
      return;
    case "progress":
      sessions.progress(session, message.value.tasks);
      return;
    case "logs":
      sessions.logs(session, message.value.tasks);
      return;
    case "batch":
    case "close":
      return;
  }
}

function serveAttach(
  call: ServerDuplexStream<AttachRequest, AttachResponse>,
  options: WorkerAttachOptions,
): void {
  const { leadership, log } = options;
  const stream = new BidiStream(call, log);
  const closeUnlessLeader = (): void => {
    if (leadership.leadership().kind !== "self")
      stream.reject(new QueueError("not_leader", "this node is not the leader"));
  };
  closeUnlessLeader();
  if (stream.isClosed) return;
  serveChannels(stream, {
    peerLabel: "a worker's",
    maxChannels: MAX_NODE_WORKERS,
    encode: WorkerServiceService.attach.responseSerialize,
    isChannelError: () => true,
    open: (channel) => serveSession(channel, call.metadata, options),
    onClose: leadership.onChange(closeUnlessLeader),
  });
}

function serveSession(
  stream: WorkerChannel<AttachResponse>,
  metadata: Metadata,
  { leadership, sessions }: WorkerAttachOptions,
): StreamListener<AttachRequest> {
  const close = (reason: string): void => stream.reject(new QueueError("not_leader", reason));
  let session: WorkerSession | undefined;
  const sendLease: WorkerSession["sendLease"] = (sequence, lease) => {
    if (!stream.isFull) stream.send({ kind: { $case: "lease", value: { sequence, ...lease } } });
  };
  const attach = (hello: WorkerHello): void => {
    const { nodeId, attachedBy } = hello;
    // An external worker is represented by the node that relays it.
    requireCertifiedName(metadata, isExternalWorker(nodeId) ? attachedBy : nodeId);
    if (leadership.leadership().kind !== "self") throw notLeaderError();
    const newSession = { nodeId, hello, sendLease, close };
    sessions.attached(newSession);
    // `detached` must now be called. The receiver may already have closed the session.
    if (stream.isClosed) sessions.detached(newSession);
    else session = newSession;
  };
  return {
    onMessage: ({ kind }) => {
      // Ignore message kinds from a later version.
      if (kind === undefined) return;
      if (session === undefined) {
        if (kind.$case !== "hello" || kind.value.nodeId === "")
          throw nodeIdError("the first message must be a hello with a node id");
        attach(kind.value);
        return;
      }
      if (kind.$case === "hello" && kind.value.nodeId !== session.nodeId)
        throw nodeIdError("a stream cannot change its node id");
      deliverToSession(sessions, session, kind);
    },
    onClose: () => {
      if (session !== undefined) sessions.detached(session);
    },
  };
}

function nodeIdError(message: string): QueueError {
  return new QueueError("invalid_field", message, { field: "hello.node_id" });
}
