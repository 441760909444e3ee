// Implements mesh.v1.LivenessService. A node confirms that it is alive, or probes another node (the indirect
// probe of SWIM, Das et al. 2002, §3.1).
import type {
  LivenessServiceServer,
  ProbeRequest,
  ProbeResponse,
} from "../../../gen/mesh/v1/liveness_service.js";
import { QueueError } from "../../../contract/errors.js";
import type { ClientPool } from "../../../rpc/transport/client-pool.js";
import type { TransportLogger } from "../../../rpc/transport/status.js";
import { unaryHandler } from "../server/unary-call.js";
import { callUnary } from "../../../rpc/transport/unary-client.js";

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
  readonly nodeId: string;
  /** Builds this node's own response. */
  readonly reply: (request: ProbeRequest) => Promise<ProbeResponse>;
  readonly addressOf: (nodeId: string) => string | undefined;
  readonly clients: ClientPool;
  readonly log: TransportLogger;
}

/** Responds for this node, or probes another one on the leader's behalf. */
export function createLivenessService(options: LivenessServiceOptions): LivenessServiceServer {
  const { meshId, nodeId, reply, addressOf, clients, log } = options;
  return {
    probe: unaryHandler(async (request, { deadlineMs }) => {
      if (request.meshId !== meshId) {
        throw new QueueError("invalid_field", `this node belongs to mesh ${meshId}`, {
          field: "mesh_id",
        });
      }
      if (request.nodeId === nodeId) return reply(request);
      const address = request.direct ? undefined : addressOf(request.nodeId);
      if (address === undefined) return NOT_REACHED;
      const remainingMs =
        Math.min(MAX_PROBE_TIMEOUT_MS, deadlineMs - Date.now()) * (1 - RESPONSE_TIME_SHARE);
      return probe(clients, address, { ...request, direct: true }, remainingMs);
    }, log),
  };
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
