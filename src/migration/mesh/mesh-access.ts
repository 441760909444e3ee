// How a migration reaches the mesh.
import type { ClusterJson } from "../../contract/resources/cluster.js";
import { Session } from "../../sdk/bullmq/session.js";
import { type ClientConfig, sdkCredentialsOf } from "../../tooling/credentials.js";
import { type GatewayClient, objectsOf, textOf } from "../../tooling/gateway-client.js";

export interface MeshAccess {
  readonly gateway: GatewayClient;
  /** Also approximates the mesh's limits, which the mesh does not expose. */
  readonly config: ClientConfig;
  readonly token?: string;
  /** Empty if the application has none. */
  readonly namespace: string;
}

/** The backend talks to the nodes, so the gateway only supplies their addresses. */
export async function backendSession(access: MeshAccess, timeoutMs?: number): Promise<Session> {
  const { gateway, config, token } = access;
  const members = objectsOf((await gateway.call<ClusterJson>("/cluster")).members);
  return new Session({
    nodes: members.map(({ address }) => textOf(address)),
    ...(await sdkCredentialsOf(config, token)),
    timeoutMs,
  });
}
