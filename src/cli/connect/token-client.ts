// Calls the mesh that reads a token file, with the credentials that are stored alongside that file.
import { existsSync, statSync } from "node:fs";
import path from "node:path";
import type { ChannelCredentials } from "@grpc/grpc-js";
import { isLoopback, joinHostPort } from "../../contract/input/host-port.js";
import type { RequestOf, ResponseOf } from "../../contract/operations.js";
import type { LoadedConfig } from "../../platform/config/load.js";
import type { Config } from "../../platform/config/schema.js";
import { endpointOf } from "../../platform/redis/endpoint.js";
import { MeshClient } from "../../rpc/calls/mesh-client.js";
import { MeshRejection } from "../../rpc/calls/mesh-rejection.js";
import { readToken } from "../../security/access/token-file.js";
import { certificateFiles } from "../../security/tls/certificate-files.js";
import { watchCertificates } from "../../security/tls/certificate-watch.js";
import { nodeChannelCredentials } from "../../security/tls/grpc-credentials.js";
import { exitLineOf } from "../../tooling/exit.js";
import { withProgress } from "../terminal/progress.js";
import { channelOf } from "../../tooling/credentials.js";
import { isAdminFolder, machineGateways, meshAddresses } from "./mesh-addresses.js";

/** Short, because tokens are also created before a mesh first starts. */
const FIND_NODE_MS = 1_500;
/** Covers an election. */
const FIND_LEADER_MS = 10_000;

const ACCESS_FAILURES = ["unauthenticated", "forbidden", "rate_limited", "no_credentials"];

type TokenCall = "getCluster" | "listTokens" | "addToken" | "revokeToken";

/** `code` is that of the mesh's error, such as "no_node". */
export interface TokenCallFailure {
  readonly failure: { readonly code: string; readonly message: string };
}

export class TokenClient {
  readonly #loaded: LoadedConfig;
  #mesh: Promise<MeshClient> | undefined;
  #usesProcessCredentials = false;

  constructor(loaded: LoadedConfig) {
    this.#loaded = loaded;
  }

  /** Whether every process of the mesh reads this same token file, as with `taskmesh up`. */
  get sharesFile(): boolean {
    const { nodes, gateway, redis } = this.#loaded.config;
    const isLocal = isLoopback(nodes.host) && isLoopback(gateway.host);
    return isLocal && nodes.id === undefined && !redis.supervised && !isAdminFolder(this.#loaded);
  }

  /**
   * Tries the administrator's token first, so that the audit log names it. The credentials of the mesh's own processes
   * work even after that token is revoked.
   */
  async call<Name extends TokenCall>(
    name: Name,
    request: RequestOf<Name>,
  ): Promise<ResponseOf<Name> | TokenCallFailure> {
    const result = await this.#callOnce(name, request);
    const isRejected = "failure" in result && ACCESS_FAILURES.includes(result.failure.code);
    if (!isRejected || this.#usesProcessCredentials) return result;
    await this.close();
    this.#mesh = undefined;
    this.#usesProcessCredentials = true;
    return this.#callOnce(name, request);
  }

  async #callOnce<Name extends TokenCall>(
    name: Name,
    request: RequestOf<Name>,
  ): Promise<ResponseOf<Name> | TokenCallFailure> {
    try {
      return await withProgress("waiting for the mesh", async () =>
        (await (this.#mesh ??= this.#connect())).call(name, request),
      );
    } catch (error) {
      if (error instanceof MeshRejection) return { failure: error.problem };
      const message = exitLineOf(error);
      if (message === undefined) throw error;
      return { failure: { code: "no_credentials", message } };
    }
  }

  async close(): Promise<void> {
    (await this.#mesh?.catch(() => undefined))?.stop();
  }

  async #connect(): Promise<MeshClient> {
    const registered = await registeredAddresses(this.#loaded.config);
    const { gateway, nodes } = this.#loaded.config;
    // Pods can be reached from outside only through a forwarded port.
    const atGateway = isAdminFolder(this.#loaded)
      ? [joinHostPort(gateway.host, nodes.grpcPort)]
      : [];
    const addresses = new Set([...registered, ...meshAddresses(this.#loaded), ...atGateway]);
    const records = [...addresses].map((address) => ({ id: address, address }));
    const mesh = new MeshClient({
      directory: { records: () => records, formation: undefined },
      channel: await (this.#usesProcessCredentials ? processChannel : administratorChannel)(
        this.#loaded,
      ),
      retryForMs: FIND_LEADER_MS,
    });
    try {
      const retryForMs = this.sharesFile ? 0 : FIND_NODE_MS;
      await mesh.call("getCluster", { withoutCounts: true }, { retryForMs });
    } catch (error) {
      const isLeaderless = error instanceof MeshRejection && error.problem.code === "no_leader";
      if (isLeaderless) return mesh;
      mesh.stop();
      throw error;
    }
    return mesh;
  }
}

/** The config of a gateway that runs on its own names no node, so it finds them in Redis as that gateway does. */
async function registeredAddresses(config: Config): Promise<readonly string[]> {
  const endpoint = endpointOf(config);
  if (endpoint === undefined || config.nodes.id !== undefined) return [];
  const { readRedisEvidence, redisTargetOf } =
    await import("../../node/recovery/redis-evidence.js");
  const redis = await readRedisEvidence(redisTargetOf(config, endpoint), 0).catch(() => undefined);
  return redis?.registered.map(({ address }) => address) ?? [];
}

/** The token of the environment, or else that of an admin folder. */
function administratorChannel({
  config,
  file = "",
}: LoadedConfig): Promise<ChannelCredentials | undefined> {
  const { TASKMESH_TOKEN, TASKMESH_TOKEN_FILE } = process.env;
  const tokenFile = path.join(path.dirname(file), "admin.token");
  const usesFile = !TASKMESH_TOKEN && !TASKMESH_TOKEN_FILE && existsSync(tokenFile);
  return channelOf(config, usesFile ? readToken(tokenFile) : undefined);
}

async function processChannel({ config }: LoadedConfig): Promise<ChannelCredentials | undefined> {
  const { tls, nodes, access } = config;
  const name = newestMachineGateway(config);
  const own = {
    ...config,
    tls: { ...tls, ...(name && { certificate: `${name}.crt`, key: `${name}.key` }) },
  };
  const owners = [{ role: "gateway" }, { role: "node", id: nodes.id ?? "n1" }] as const;
  const owner = owners.find((one) => existsSync(certificateFiles(own, one)?.key ?? ""));
  if (owner !== undefined) return nodeChannelCredentials(watchCertificates(own, owner));
  const { meshTokenFile = "" } = access;
  return channelOf(config, existsSync(meshTokenFile) ? readToken(meshTokenFile) : undefined);
}

/** Undefined outside an admin folder. */
function newestMachineGateway(config: Config): string | undefined {
  const [newest] = machineGateways(config).toSorted(
    (one, other) => statSync(other.certificate).mtimeMs - statSync(one.certificate).mtimeMs,
  );
  return newest && path.basename(newest.certificate, ".crt");
}
