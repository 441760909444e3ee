// Calls single nodes of a temporary mesh. The gateway cannot do this, because it may be read-only, and it depends on
// Redis or a leader to find the nodes.
import type { ChannelCredentials } from "@grpc/grpc-js";
import type { RequestOf, ResponseOf, UnaryName } from "../../contract/operations.js";
import type { WatchClusterResponse } from "../../gen/mesh/v1/cluster_service.js";
import type { Config } from "../../platform/config/schema.js";
import { reasonOf } from "../../rpc/transport/call-outcome.js";
import { ClientPool } from "../../rpc/transport/client-pool.js";
import { stubOf, tryPeer } from "../../rpc/transport/unary-client.js";
import { withToken } from "../../security/access/token-credentials.js";
import { readToken } from "../../security/access/token-file.js";
import { watchCertificates } from "../../security/tls/certificate-watch.js";
import { nodeChannelCredentials } from "../../security/tls/grpc-credentials.js";
import { ExitError } from "../../tooling/exit.js";

const LIMITS = { connectMs: 1_000, timeoutMs: 5_000 };

export interface MeshNode {
  readonly id: string;
  readonly address: string;
}

/** A call that fails throws ExitError. */
export class DirectCalls {
  readonly #pool: ClientPool;

  constructor(config: Config) {
    this.#pool = new ClientPool({ credentials: () => gatewayCredentials(config) });
  }

  async call<Name extends UnaryName>(
    { id, address }: MeshNode,
    name: Name,
    request: RequestOf<Name>,
  ): Promise<ResponseOf<Name>> {
    const target = { peer: this.#pool.clientsFor(address), address };
    const outcome = await tryPeer(target, stubOf(name), request, LIMITS);
    if (outcome.kind === "answered") return outcome.response;
    throw new ExitError(`${id}: ${reasonOf(outcome.error)}`);
  }

  /** The node's own view of the mesh. It would forward GetCluster to the leader. */
  viewOf({ id, address }: MeshNode): Promise<WatchClusterResponse> {
    const deadline = Date.now() + LIMITS.timeoutMs;
    const stream = this.#pool.clientsFor(address).cluster.watchCluster({}, { deadline });
    return new Promise<WatchClusterResponse>((resolve, reject) => {
      stream.once("data", resolve);
      stream.on("error", (error) => reject(new ExitError(`${id}: ${reasonOf(error)}`)));
      stream.once("end", () => reject(new ExitError(`${id} returned no response`)));
    }).finally(() => stream.cancel());
  }

  close(): void {
    this.#pool.close();
  }
}

/** A token in the environment is the application's, and may lack the right to inject faults. */
function gatewayCredentials(config: Config): ChannelCredentials | undefined {
  const certificates = watchCertificates(config, { role: "gateway" });
  if (certificates !== undefined) return nodeChannelCredentials(certificates);
  const { meshTokenFile } = config.access;
  if (meshTokenFile === undefined) return undefined;
  const token = readToken(meshTokenFile);
  return withToken(undefined, { token: () => token, insecure: config.tls.insecure });
}
