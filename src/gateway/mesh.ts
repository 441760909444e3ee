// The mesh as the routes see it.
import type { FastifyRequest } from "fastify";
import type { RegistryView } from "../platform/discovery/registry-watch.js";
import type { ClusterListener } from "../rpc/calls/cluster-follower.js";
import type { MeshCalls } from "../rpc/calls/mesh-calls.js";
import { callerText } from "../security/access/callers.js";
import type { Principal } from "../security/access/principal.js";
import { callerOf } from "./http/call-gate.js";

/** The registry in Redis, as the gateway reads it. */
export type Registry = Pick<RegistryView, "records" | "formation" | "redisError">;

/** The calls made on behalf of one caller. Nodes apply that caller's permissions. */
export type CallerMesh = MeshCalls;

/** The mesh as the gateway itself asks it, which may do everything. */
export interface Mesh extends CallerMesh {
  /** The mesh as its leader sees it, now and at each change; returns how to end that. */
  onCluster(listener: ClusterListener): () => void;
  /** For somebody who calls the gateway. @param caller as `callerText` writes it */
  callingFor(caller: string): CallerMesh;
}

// The mesh for each caller: the nodes are told whose call it is, and go by what he may do.

/** @param mesh as the gateway itself asks it, and those who need to show nothing */
export function meshesOf(mesh: Mesh): (request: FastifyRequest) => CallerMesh {
  // Submissions of one caller that arrive together share a call.
  const known = new WeakMap<Principal, CallerMesh>();
  return (request) => {
    const caller = callerOf(request);
    if (caller.kind !== "granted") return mesh;
    const own = known.get(caller) ?? mesh.callingFor(callerText(caller));
    known.set(caller, own);
    return own;
  };
}
