// Implements mesh.v1.WorkerService. Each node's stream to the leader becomes a worker session.
import type { ServerDuplexStream } from "@grpc/grpc-js";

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
import { QueueError } from "../../../contract/errors.js";
import { limitRequestSize } from "../server/strict-decoding.js";
import { requireCertifiedName } from "../server/call-gate.js";
import type { TransportLogger } from "../../../rpc/transport/status.js";
import { MAX_ATTACH_MESSAGE_BYTES } from "../../../rpc/transport/fixed-limits.js";
import type { LeadershipView } from "../handlers.js";
import { BidiStream } from "../server/bidi-stream.js";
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
  const implementation: WorkerServiceServer = {
    attach: (call) => {
      new AttachedStream(call, options).start();
    },
  };
  const maxBytes = options.maxMessageBytes ?? MAX_ATTACH_MESSAGE_BYTES;
  return { definition: limitRequestSize(WorkerServiceService, maxBytes), implementation };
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
  }
}

class AttachedStream {
  readonly #call: ServerDuplexStream<AttachRequest, AttachResponse>;
  readonly #stream: BidiStream<AttachRequest, AttachResponse>;
  readonly #options: WorkerAttachOptions;
  #session: WorkerSession | undefined;
  #unsubscribe: (() => void) | undefined;

  constructor(
    call: ServerDuplexStream<AttachRequest, AttachResponse>,
    options: WorkerAttachOptions,
  ) {
    this.#call = call;
    this.#stream = new BidiStream(call, options.log);
    this.#options = options;
  }

  start(): void {
    if (!this.#isLeader()) {
      this.#stream.reject(notLeaderError());
      return;
    }
    this.#unsubscribe = this.#options.leadership.onChange(() => {
      if (!this.#isLeader()) this.#stream.reject(notLeaderError());
    });
    this.#stream.listen("a worker's", {
      onMessage: (request) => this.#receive(request),
      onClose: () => {
        this.#unsubscribe?.();
        if (this.#session !== undefined) this.#options.sessions.detached(this.#session);
      },
    });
  }

  #receive({ kind }: AttachRequest): void {
    const { sessions } = this.#options;
    const session = this.#session;
    // Ignore message kinds from a later version.
    if (kind === undefined) return;
    if (session === undefined) {
      if (kind.$case !== "hello" || kind.value.nodeId === "") {
        throw new QueueError("invalid_field", "the first message must be a hello with a node id", {
          field: "hello.node_id",
        });
      }
      const { nodeId, attachedBy } = kind.value;
      // An external worker is represented by the node that relays it.
      requireCertifiedName(this.#call.metadata, isExternalWorker(nodeId) ? attachedBy : nodeId);
      const newSession = this.#createSession(kind.value);
      sessions.attached(newSession);
      // `detached` must now be called. The receiver may already have closed the session.
      if (this.#stream.isClosed) sessions.detached(newSession);
      else this.#session = newSession;
      return;
    }
    if (kind.$case === "hello" && kind.value.nodeId !== session.nodeId) {
      throw new QueueError("invalid_field", "a stream cannot change its node id", {
        field: "hello.node_id",
      });
    }
    deliverToSession(sessions, session, kind);
  }

  #createSession(hello: WorkerHello): WorkerSession {
    return {
      nodeId: hello.nodeId,
      hello,
      sendLease: (sequence, lease) => {
        if (this.#stream.isFull) return;
        this.#stream.send({ kind: { $case: "lease", value: { sequence, ...lease } } });
      },
      close: (reason) => {
        this.#stream.reject(new QueueError("not_leader", reason));
      },
    };
  }

  #isLeader(): boolean {
    return this.#options.leadership.leadership().kind === "self";
  }
}

const notLeaderError = (): QueueError =>
  new QueueError("not_leader", "this node is not the leader");
