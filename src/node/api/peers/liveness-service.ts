// Implements mesh.v1.LivenessService. A node confirms that it is alive, or probes another node (the indirect
// probe of SWIM, Das et al. 2002, §3.1).
import {
  type LivenessServiceServer,
  type ProbeRequest,
  type ProbeResponse,
  LivenessServiceService,
} from "../../../gen/mesh/v1/liveness_service.js";
import type { ServiceBinding } from "../../../rpc/transport/caller-identity.js";
import type { ClientPool } from "../../../rpc/transport/client-pool.js";
import type { TransportLogger } from "../../../rpc/transport/status.js";
import { unaryHandler } from "../server/unary-call.js";
import { callUnary } from "../../../rpc/transport/unary-client.js";
import { requireSameMesh } from "./membership-service.js";

/** Maximum timeout of a forwarded probe, whatever the caller's deadline. */
const MAX_PROBE_TIMEOUT_MS = 5_000;
/** Share of the caller's time that is reserved for the response. */
const RESPONSE_TIME_SHARE = 0.2;

export const NOT_REACHED: ProbeResponse = {
  reached: false,
  revoked: false,
  startedAtMs: 0,
  reports: [],
};

export interface LivenessServiceOptions {
  readonly meshId: string;
  readonly id: string;
  readonly addressOf: (nodeId: string) => string | undefined;
  readonly logger: TransportLogger;
}

/** Responds for this node with `reply`, or probes another one on the leader's behalf. */
export function createLivenessService(
  { meshId, id, addressOf, logger }: LivenessServiceOptions,
  clients: ClientPool,
  reply: (request: ProbeRequest) => Promise<ProbeResponse>,
): ServiceBinding {
  const implementation: LivenessServiceServer = {
    probe: unaryHandler(async (request, { deadlineMs }) => {
      requireSameMesh(request.meshId, meshId);
      if (request.nodeId === id) return reply(request);
      const address = request.direct ? undefined : addressOf(request.nodeId);
      if (address === undefined) return NOT_REACHED;
      const remainingMs =
        Math.min(MAX_PROBE_TIMEOUT_MS, deadlineMs - Date.now()) * (1 - RESPONSE_TIME_SHARE);
      return probe(clients, address, { ...request, direct: true }, remainingMs);
    }, logger),
  };
  return { definition: LivenessServiceService, implementation };
}

/** Never rejects. A failed call counts as not reached. */
export async function probe(
  clients: ClientPool,
  address: string,
  request: ProbeRequest,
  timeoutMs: number,
): Promise<ProbeResponse> {
  const { liveness } = clients.clientsFor(address);
  const callOptions = { deadlineMs: Date.now() + timeoutMs };
  const reply = await callUnary(liveness.probe.bind(liveness), request, callOptions);
  return reply.error === null ? reply.response : NOT_REACHED;
}
