// The context of every route: the mesh, the configuration and the gateway's stop signal.
import type { FastifyReply, FastifyRequest } from "fastify";
import type { ProcessAccess } from "../../security/access/process-access.js";
import type { LinkControl } from "../../rpc/links/link-control.js";
import type { Config } from "../../platform/config/schema.js";
import type { TopologyReader } from "../../platform/redis/topology.js";
import { MeshRejection } from "../../rpc/calls/mesh-rejection.js";
import type { GatewayCertificates } from "../gateway-certificates.js";
import type { IdempotentCalls } from "../http/idempotency.js";
import type { StreamBudget } from "../http/stream-budget.js";
import type { CallerMesh, Mesh, Registry } from "../mesh.js";
import type { MachineReadiness } from "../overview/machine-readiness.js";
import type { Overview } from "../overview/overview.js";
import type { ProcessControl } from "../process-control.js";

export interface RouteContext {
  /** For the gateway's own calls. */
  readonly mesh: Mesh;
  /** For calls on behalf of a request's caller. */
  readonly meshOf: (request: FastifyRequest) => CallerMesh;
  /** Applies `Idempotency-Key` to the calls that are not one operation in the log. */
  readonly localCalls: IdempotentCalls;
  readonly streamBudget: StreamBudget;
  readonly config: Pick<
    Config,
    "mesh" | "nodes" | "tls" | "access" | "gateway" | "metrics" | "limits" | "retries"
  >;
  readonly directory: Registry;
  readonly redisTopology: Pick<TopologyReader, "read">;
  /** Set if `nodes.id` names this machine's node. */
  readonly machine: MachineReadiness | undefined;
  readonly stopping: AbortSignal;
  readonly overview: Pick<Overview, "timeline">;
  /** Set if link fault injection is enabled. */
  readonly chaos?: LinkControl | undefined;
  /** Default: HTTP, and no TLS to the nodes. */
  readonly certificates?: GatewayCertificates | undefined;
  /** Default: no tokens and no rate limit. */
  readonly access?: Pick<ProcessAccess, "tokens" | "rateLimiter" | "audit" | "problem"> | undefined;
  /** Set if node processes can be frozen and killed. */
  readonly processes?: ProcessControl | undefined;
}

const JSON_CONTENT_TYPE = "application/json; charset=utf-8";

/** Sends already serialized JSON. */
export function sendJson(reply: FastifyReply, text: string): FastifyReply {
  return reply.header("content-type", JSON_CONTENT_TYPE).send(text);
}

/** Whether the error means that the mesh was unavailable, rather than that the request was invalid. */
export function isUnavailable(error: unknown): error is MeshRejection {
  return error instanceof MeshRejection && error.problem.httpStatus === 503;
}

/** Runs `work` with a signal that fires when the client disconnects or the gateway stops. */
export async function withClientSignal<T>(
  reply: FastifyReply,
  stopping: AbortSignal,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const controller = new AbortController();
  const response = reply.raw;
  const onClose = (): void => {
    if (!response.writableFinished) controller.abort(new Error("the client disconnected"));
  };
  const onStop = (): void => controller.abort(stopping.reason);
  response.once("close", onClose);
  stopping.addEventListener("abort", onStop);
  if (stopping.aborted) onStop();
  if (response.destroyed) onClose();
  try {
    return await work(controller.signal);
  } finally {
    response.off("close", onClose);
    stopping.removeEventListener("abort", onStop);
  }
}
