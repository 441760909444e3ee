// Without TLS, a command checks that the gateway it finds belongs to the nodes of its connection string.
import { Server, ServerCredentials } from "@grpc/grpc-js";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { promisify } from "node:util";
import { expect, onTestFinished, test, vi } from "vitest";
import { gatewayOf } from "../../../src/cli/context.js";
import {
  ClusterServiceService,
  GetClusterResponse,
} from "../../../src/gen/mesh/v1/cluster_service.js";

async function startNode(meshId: string): Promise<string> {
  const server = new Server();
  const response = { ...GetClusterResponse.decode(new Uint8Array()), meshId };
  server.addService(
    { getCluster: ClusterServiceService.getCluster },
    {
      getCluster: (_: unknown, respond: (...result: unknown[]) => void) => respond(null, response),
    },
  );
  const bind = promisify(server.bindAsync.bind(server));
  const port = await bind("127.0.0.1:0", ServerCredentials.createInsecure());
  onTestFinished(() => server.forceShutdown());
  return `taskmesh://127.0.0.1:${port}`;
}

/** Returns the methods of the requests that the gateway receives. */
async function startGateway(meshId: string): Promise<readonly unknown[]> {
  const methods: unknown[] = [];
  const server = createServer(({ method }, response) => {
    methods.push(method);
    response.end(JSON.stringify({ meshId }));
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  vi.stubEnv("TASKMESH_GATEWAY_PORT", String((server.address() as AddressInfo).port));
  onTestFinished(() => {
    vi.unstubAllEnvs();
    server.close().closeAllConnections();
  });
  return methods;
}

test("a request goes only to a gateway of the same mesh", async () => {
  const methods = await startGateway("shop");
  const submit = async (meshId: string) =>
    gatewayOf({ connectionString: await startNode(meshId) }).call("/tasks", { method: "POST" });

  await expect(submit("bank")).rejects.toThrow("belongs to another mesh");
  expect(methods).not.toContain("POST");

  await submit("shop");
  expect(methods).toContain("POST");
});
