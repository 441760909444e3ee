// Implements mesh.v1.MembershipService. Nodes without a log request to join, and the leader decides.
import type {
  JoinMeshRequest,
  JoinMeshResponse,
  MembershipServiceServer,
} from "../../../gen/mesh/v1/membership_service.js";
import { QueueError, requireThat } from "../../../contract/errors.js";
import { requireCertifiedName } from "../server/call-gate.js";
import type { TransportLogger } from "../../../rpc/transport/status.js";
import type { Forwarder } from "../forwarding/forwarding.js";
import { hopsOf } from "../forwarding/leader-caller.js";
import { unaryHandler } from "../server/unary-call.js";

const MAX_NAME_LENGTH = 256;

/** Leader-only. On other nodes it throws QueueError "not_leader". */
export interface LeaderAdmissions {
  /** Reports admission once the node is a learner, or else what it is waiting for. */
  join(request: JoinMeshRequest): Promise<JoinMeshResponse>;
}

export interface MembershipServiceOptions {
  readonly meshId: string;
  readonly admissions: LeaderAdmissions;
  readonly forwarder: Forwarder;
  readonly log: TransportLogger;
}

/** Admits nodes of the same mesh, forwarding to the leader if necessary. */
export function createMembershipService(
  options: MembershipServiceOptions,
): MembershipServiceServer {
  const { admissions, forwarder, log } = options;
  return {
    joinMesh: unaryHandler((request, context) => {
      requireSameMesh(request.meshId, options.meshId);
      validateJoinRequest(request);
      // A forwarding node has already checked the name.
      if (hopsOf(context.metadata) === 0) requireCertifiedName(context.metadata, request.nodeId);
      return forwarder.run(
        {
          request,
          repeat: "same",
          local: (joinRequest) => admissions.join(joinRequest),
          stub: (peer) => peer.membership.joinMesh.bind(peer.membership),
        },
        context,
      );
    }, log),
  };
}

export function requireSameMesh(requested: string, own: string): void {
  if (requested === own) return;
  throw new QueueError("invalid_field", `this node belongs to mesh ${own}`, { field: "mesh_id" });
}

function validateJoinRequest({ nodeId, address, process }: JoinMeshRequest): void {
  const fields = { node_id: nodeId, address, process };
  for (const [field, value] of Object.entries(fields)) {
    const hasValidLength = value !== "" && value.length <= MAX_NAME_LENGTH;
    requireThat(hasValidLength, field, `must have 1 to ${MAX_NAME_LENGTH} characters`);
  }
}
