// The mesh as the routes see it.
import type { RegistryView } from "../platform/discovery/registry-watch.js";
import type { ClusterListener } from "../rpc/calls/cluster-follower.js";
import type { MeshCalls } from "../rpc/calls/mesh-calls.js";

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
