// What every route file gets: the mesh, the configuration, and the signal of the gateway's stop.
import type { FastifyReply, FastifyRequest } from "fastify";
import type { ProcessAccess } from "../../security/access/process-access.js";
import type { LinkControl } from "../../rpc/links/link-control.js";
import type { Config } from "../../platform/config/schema.js";
import { MeshRefusal } from "../../rpc/calls/mesh-refusal.js";
import type { GatewayCertificates } from "../gateway-certificates.js";
import type { CallerMesh, Mesh, Registry } from "../mesh.js";
import type { Overview } from "../overview/overview.js";
import { HttpProblem } from "../http/problem.js";
import type { ProcessControl } from "../process-control.js";

export interface RouteContext {
  /** For what the gateway itself has to know. */
  readonly mesh: Mesh;
  /** For what the caller of a request asks. */
  readonly meshOf: (request: FastifyRequest) => CallerMesh;
  readonly config: Pick<Config, "mesh" | "tls" | "access" | "gateway" | "limits" | "retries">;
  readonly directory: Registry;
  readonly stopping: AbortSignal;
  readonly overview: Pick<Overview, "timeline">;
  /** Where links may be impaired on purpose. */
  readonly chaos?: LinkControl | undefined;
  /** Default: HTTP, and no TLS to the nodes. */
  readonly certificates?: GatewayCertificates | undefined;
  /** Default: nobody is asked for a token, and all may call as often as they like. */
  readonly access?: Pick<ProcessAccess, "tokens" | "rates" | "audit" | "trouble"> | undefined;
  /** Where processes of nodes may be frozen and killed on purpose. */
  readonly processes?: ProcessControl | undefined;
}

export const JSON_CONTENT_TYPE = "application/json; charset=utf-8";

/** Sends JSON text as it is. */
export function sendJson(reply: FastifyReply, text: string): FastifyReply {
  return reply.header("content-type", JSON_CONTENT_TYPE).send(text);
}

const ULID = /^[0-7][0-9A-HJKMNP-TV-Z]{25}$/;

/** An id that some task may have. Throws HttpProblem 404: what is no id is no task's. */
export function taskIdFrom(id: string): string {
  if (!ULID.test(id)) throw new HttpProblem(404, "not_found", "there is no task with this id");
  return id;
}

/** True for a refusal that says nothing of the request, only that the mesh could not take it. */
export function isUnavailable(error: unknown): error is MeshRefusal {
  return error instanceof MeshRefusal && error.problem.httpStatus === 503;
}
