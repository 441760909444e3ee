// The gRPC server of a node: every service that it offers to clients, peers and workers.
import type { SendEventRequest, SendEventResponse } from "../../gen/mesh/v1/steps.js";
import type { ChannelCredentials } from "@grpc/grpc-js";
import type { CallGateOptions } from "../api/server/call-gate.js";
import { type CallListener, createGrpcServer, type GrpcServer } from "../api/server/server.js";
import {
  type Caller,
  type CallingNode,
  withReceiverCheck,
  type Receiver,
} from "../../rpc/transport/caller-identity.js";
import { ClientPool } from "../../rpc/transport/client-pool.js";
import { chaosHandlers } from "../api/chaos-service.js";
import { detachedContext, Forwarder } from "../api/forwarding/forwarding.js";
import type { HealthService } from "../api/server/health-service.js";
import type { LinkControl } from "../../rpc/links/link-control.js";
import { createLivenessService } from "../api/peers/liveness-service.js";
import { createMembershipService, type LeaderAdmissions } from "../api/peers/membership-service.js";
import type { PresenceService } from "../api/workers/presence-service.js";
import { createRaftService } from "../api/peers/raft-service.js";
import { createReflectionServices } from "../api/server/reflection-service.js";
import { SubmissionForwarder } from "../api/forwarding/submission-forwarder.js";
import {
  type ClusterReads,
  type Compaction,
  type LocalNodeReads,
  type TaskReads,
  type TracedSubmissions,
  clusterHandlers,
  type Handlers,
  taskHandlers,
} from "../api/handlers.js";
import {
  createExternalWorkerService,
  type ExternalWorkerBackend,
} from "../api/workers/external-worker-service.js";
import { createWorkerAttachService } from "../api/workers/worker-attach-service.js";
import {
  LivenessServiceService,
  type ProbeRequest,
  type ProbeResponse,
} from "../../gen/mesh/v1/liveness_service.js";
import { MembershipServiceService } from "../../gen/mesh/v1/membership_service.js";
import {
  type ClockReading,
  type Introduction,
  RaftServiceService,
} from "../../gen/raft/v1/raft.js";
import { nodeId, type RaftNode } from "../../raft/index.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import type { CertificateWatch } from "../../security/tls/certificate-watch.js";
import type { LeaderOperations } from "../leadership/leader-operations.js";
import type { LeaderSessions } from "../leadership/leader-sessions.js";
import type { LeadershipTracker } from "../leadership/leadership-tracker.js";
import type { Incarnations } from "../membership/incarnations.js";
import { decodeAndValidateExchange } from "../transport/raft-codec.js";
import { serveOperations } from "../api/operations.js";
import type { RecordStepsRequest, RecordStepsResponse } from "../../gen/mesh/v1/task_service.js";
import { DEFAULT_CALL_TIMEOUT_MS } from "../../rpc/transport/fixed-limits.js";
import { stubOf } from "../../rpc/transport/unary-client.js";

export interface NodeServerOptions {
  readonly host: string;
  readonly port: number;
  readonly id: string;
  /** Name of the mesh. */
  readonly mesh: string;
  readonly meshId: string;
  /** Meshes that this one replaced in a disaster recovery. */
  readonly supersedes: readonly string[];
  /** This node's identity on calls to others. */
  readonly caller: Caller;
  readonly raft: RaftNode;
  readonly leadership: LeadershipTracker;
  readonly operations: LeaderOperations;
  readonly schedules: Handlers<"schedules">;
  readonly queues: Handlers<"queues">;
  readonly admissions: LeaderAdmissions;
  /** Called when a peer announces its address. */
  readonly onIntroduction: (peer: Introduction) => void;
  /** The current incarnation of each member. */
  readonly incarnations: Incarnations;
  /** Called when a peer reports its clock. */
  readonly onClockReading: (peer: Introduction, reading: ClockReading) => void;
  readonly reads: TaskReads;
  readonly cluster: ClusterReads;
  readonly selfWatch: LocalNodeReads;
  readonly erasure: Compaction;
  readonly sessions: LeaderSessions;
  readonly externalWorkers: ExternalWorkerBackend;
  readonly presence: PresenceService;
  readonly health: HealthService;
  /** Called with the status of each finished call. */
  readonly onCall: CallListener | undefined;
  /** Responds to the leader's liveness probe. */
  readonly respondToProbe: (request: ProbeRequest) => Promise<ProbeResponse>;
  readonly addressOf: (nodeId: string) => string | undefined;
  /** Undefined if link fault injection is disabled. */
  readonly chaos: LinkControl | undefined;
  readonly logger: Logger;
  /** Log time, milliseconds since the epoch. */
  readonly now: () => number;
  /** Undefined without TLS. */
  readonly certificates: CertificateWatch | undefined;
  /** Undefined if all calls are allowed. */
  readonly gate: CallGateOptions | undefined;
  /** For forwarded calls. Default: no TLS. */
  readonly peerCredentials: ChannelCredentials | undefined;
  /** Set if tracing is on. */
  readonly tracing: TracedSubmissions | undefined;
}

export interface NodeServer extends GrpcServer {
  readonly clients: ClientPool;
  /** Forwards submissions from this node's own handlers to the leader. */
  readonly submissions: SubmissionForwarder;
  /** Forwards the steps of this node's own handlers to the leader. */
  readonly recordSteps: (request: RecordStepsRequest) => Promise<RecordStepsResponse>;
  readonly sendEvent: (request: SendEventRequest) => Promise<SendEventResponse>;
}

/** Listens; throws PortTaken or BindFailed. */
export async function serveNode(options: NodeServerOptions): Promise<NodeServer> {
  const { operations, reads, leadership, tracing, logger: log } = options;
  const { admissions, caller, chaos, incarnations } = options;
  const clients = new ClientPool({ credentials: options.peerCredentials, caller });
  const forwarder = new Forwarder({ leadership, clients, now: options.now });
  const submissions = new SubmissionForwarder(operations, forwarder);
  const parts = { forwarder, reads, log };
  const services = [
    serveOperations("tasks", taskHandlers(operations, reads, submissions, tracing), parts),
    serveOperations(
      "cluster",
      clusterHandlers(operations, options.cluster, options.selfWatch, options.erasure),
      parts,
    ),
    serveOperations("schedules", options.schedules, parts),
    serveOperations("queues", options.queues, parts),
    serveOperations("chaos", chaosHandlers(chaos, options.id), parts),
    {
      definition: MembershipServiceService,
      implementation: createMembershipService({
        meshId: options.meshId,
        admissions,
        forwarder,
        log,
      }),
    },
    {
      definition: LivenessServiceService,
      implementation: createLivenessService({
        meshId: options.meshId,
        nodeId: options.id,
        reply: options.respondToProbe,
        addressOf: options.addressOf,
        clients,
        log,
      }),
    },
    createWorkerAttachService({ leadership, sessions: options.sessions, log }),
    createExternalWorkerService({ workers: options.externalWorkers, log }),
    options.presence.toService(),
    {
      definition: RaftServiceService,
      implementation: createRaftService({
        meshId: () => options.meshId,
        onIntroduction: options.onIntroduction,
        onClockReading: options.onClockReading,
        onLoopDelay: (peer, delayMs) => options.raft.reportLoopDelay(nodeId(peer.nodeId), delayMs),
        receive: (messages, sender) => {
          options.raft.receive(
            incarnations.filterMessages(sender, decodeAndValidateExchange(messages)),
          );
        },
        log,
      }),
    },
    ...createReflectionServices(log),
  ];
  const receiver = receiverOf(options);
  const server = await createGrpcServer({
    host: options.host,
    port: options.port,
    services: services.map((service) => withReceiverCheck(service, receiver, log)),
    extensions: [(grpc) => options.health.addToServer(grpc)],
    onCall: options.onCall,
    certificates: options.certificates,
    gate: options.gate,
  });
  return {
    ...server,
    clients,
    submissions,
    ...stepCalls(options, forwarder),
    close: (graceMs) => {
      chaos?.close();
      options.presence.stop();
      return server.close(graceMs);
    },
  };
}

/** The calls with which this node's own handlers reach the leader. */
function stepCalls(
  { operations }: NodeServerOptions,
  forwarder: Forwarder,
): Pick<NodeServer, "recordSteps" | "sendEvent"> {
  return {
    recordSteps: (request) =>
      forwarder.run(
        {
          request,
          repeat: "same",
          local: (localRequest) => operations.recordSteps(localRequest, DEFAULT_CALL_TIMEOUT_MS),
          stub: stubOf("recordSteps"),
        },
        detachedContext(Infinity),
      ),
    sendEvent: (request) =>
      forwarder.run(
        {
          request,
          repeat: "same",
          local: (localRequest) => operations.sendEvent(localRequest),
          stub: stubOf("sendEvent"),
        },
        detachedContext(Infinity),
      ),
  };
}

function receiverOf(options: NodeServerOptions): Receiver {
  const { mesh, meshId, id, supersedes, caller, incarnations } = options;
  const { incarnation = 0 } = caller.node ?? {};
  const isReplaced = (node: CallingNode): boolean => incarnations.isReplaced(node);
  return { mesh, meshId, nodeId: id, supersedes, incarnation, isReplaced };
}
