// The proxy mode of a torture run. Workers and clients reach the mesh only through proxies that limit their
// streams and restart.
import path from "node:path";
import { packageRoot } from "../../support/built-cli.js";
import { Driver } from "../conformance/driver.js";
import { nginxConfig, RealProxy } from "../proxies/real-proxy.js";
import { MeshHttp } from "../../support/mesh-http.js";
import type { MeshProcess } from "../../support/mesh-process.js";
import { TcpBalancer } from "../../support/tcp-balancer.js";
import { WorkerLink } from "../../support/worker-link.js";
import { overHttp, type SubmitBatch } from "./steady-load.js";

export const PROXIES = ["nginx", "tcp"] as const;
export type ProxyKind = (typeof PROXIES)[number];

/** Small enough that every busy stream is cut every few seconds. */
const TCP_LIMITS = { maxBytes: 65_536, maxAgeMs: 6_000 };
const NGINX_LIMITS = "client_max_body_size 16k; keepalive_time 3s; grpc_read_timeout 3s;";

export class ProxyFront {
  private constructor(
    readonly grpc: RealProxy | TcpBalancer,
    readonly http: TcpBalancer,
    readonly firewall: WorkerLink,
    readonly client: Driver,
    /** An HTTP client and an SDK client. */
    readonly submitters: readonly SubmitBatch[],
  ) {}

  static async start(kind: ProxyKind, mesh: MeshProcess): Promise<ProxyFront> {
    const [gatewayPort = 0, ...nodePorts] = mesh.ports;
    const grpc =
      kind === "nginx"
        ? await RealProxy.start("nginx", nginxConfig(NGINX_LIMITS), nodePorts)
        : await TcpBalancer.start(nodePorts, TCP_LIMITS);
    const http = await TcpBalancer.start([gatewayPort], TCP_LIMITS);
    const firewall = await WorkerLink.start();
    firewall.allowedAddress = grpc.address;
    const command = [process.execPath, path.join(packageRoot, "test/e2e/torture/sdk-client.mjs")];
    const client = new Driver(
      command,
      grpc.address,
      JSON.stringify(mesh.credentials),
      firewall.environment,
    );
    const url = mesh.http.url.replace(String(gatewayPort), String(http.port));
    return new ProxyFront(grpc, http, firewall, client, [
      overHttp(new MeshHttp(url, mesh.fetch)),
      (items) => client.call("submitMany", items),
    ]);
  }

  async restart(downMs: number): Promise<void> {
    await Promise.all([this.grpc.restart(downMs), this.http.restart(downMs)]);
  }

  async close(): Promise<void> {
    this.client.close();
    this.firewall.close();
    this.http.stop();
    await this.grpc.stop();
  }
}
