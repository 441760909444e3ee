// The interface through which routes call the mesh.
import type { FastifyRequest } from "fastify";
import type { RegistryView } from "../platform/discovery/registry-watch.js";
import type { ClusterListener } from "../rpc/calls/cluster-watcher.js";
import type { MeshCalls } from "../rpc/calls/mesh-calls.js";
import { callerText } from "../security/access/callers.js";
import type { Principal } from "../security/access/principal.js";
import { callerOf } from "./http/request-auth.js";

/** The registry in Redis, as the gateway reads it. */
export type Registry = Pick<RegistryView, "records" | "formation" | "redisError">;

/** The calls made on behalf of one caller. Nodes apply that caller's permissions. */
export type CallerMesh = MeshCalls;

/** The mesh with the gateway's own, unrestricted permissions. */
export interface Mesh extends CallerMesh {
  /**
   * Subscribes to the leader's view of the mesh, now and on each change. Returns a function that unsubscribes.
   */
  onCluster(listener: ClusterListener): () => void;
  /**
   * Returns the mesh with a caller's permissions.
   * @param caller in the format of `callerText`
   */
  forCaller(caller: string): CallerMesh;
}

// Each call identifies its caller to the nodes, which enforce that caller's permissions.

/** @param mesh the gateway's own mesh, also used for callers that need no credentials */
export function createMeshResolver(mesh: Mesh): (request: FastifyRequest) => CallerMesh {
  // Cached per caller, so that its concurrent submissions share a call.
  const meshByCaller = new WeakMap<Principal, CallerMesh>();
  return (request) => {
    const caller = callerOf(request);
    if (caller.kind !== "granted") return mesh;
    const callerMesh = meshByCaller.get(caller) ?? mesh.forCaller(callerText(caller));
    meshByCaller.set(caller, callerMesh);
    return callerMesh;
  };
}
