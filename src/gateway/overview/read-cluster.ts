// Reads the leader's view of the mesh for callers that cannot wait. The result is undefined if no node responds.
import type { GetClusterResponse } from "../../gen/mesh/v1/cluster_service.js";
import { orUndefined } from "../../rpc/calls/mesh-rejection.js";
import type { Mesh } from "../mesh.js";

type ClusterSource = Pick<Mesh, "cluster">;

/** Does not depend on Redis. */
export function readWithoutCounts(mesh: ClusterSource): Promise<GetClusterResponse | undefined> {
  return orUndefined(mesh.cluster("short", { withoutCounts: true }));
}

/** The counts come from Redis. They are omitted if they are late, so that a frozen Redis does not hide the nodes. */
export async function readCluster(mesh: ClusterSource): Promise<GetClusterResponse | undefined> {
  return (await orUndefined(mesh.cluster("short"))) ?? readWithoutCounts(mesh);
}
