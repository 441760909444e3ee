// How a migration reaches the mesh.
import type { ClusterJson } from "../../contract/resources/cluster.js";
import { Session, type SessionOptions } from "../../sdk/bullmq/session.js";
import { type ClientConfig, sdkCredentialsOf } from "../../tooling/credentials.js";
import { type GatewayClient, objectsOf, textOf } from "../../tooling/gateway-client.js";

export interface MeshAccess {
  readonly gateway: GatewayClient;
  /** Also approximates the mesh's limits, which the mesh does not expose. */
  readonly config: ClientConfig;
  readonly token?: string;
  /** Empty if the application has none. */
  readonly namespace: string;
  readonly priorityLevels?: readonly number[];
}

/** Ranks jobs as a backend of release 0.6 does with its option `priority`. */
class LevelledSession extends Session {
  readonly #levels: readonly number[];

  constructor(options: SessionOptions, levels: readonly number[]) {
    super(options);
    this.#levels = levels;
  }

  override rankOf(priority: number | null | undefined): number {
    return priority ? this.#levels.filter((limit) => limit < priority).length + 1 : 0;
  }
}

/** The backend talks to the nodes, so the gateway only supplies their addresses. */
export async function backendSession(access: MeshAccess, timeoutMs?: number): Promise<Session> {
  const { gateway, config, token, priorityLevels: levels } = access;
  const members = objectsOf((await gateway.call<ClusterJson>("/cluster")).members);
  const options = {
    nodes: members.map(({ address }) => textOf(address)),
    ...(await sdkCredentialsOf(config, token)),
    timeoutMs,
  };
  return levels === undefined ? new Session(options) : new LevelledSession(options, levels);
}
