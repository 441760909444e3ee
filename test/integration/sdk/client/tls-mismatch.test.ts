// A client verifies a server before it sends its token, and explains why it could not.
import { Server, ServerCredentials, type ServerUnaryCall, status } from "@grpc/grpc-js";
import { readFileSync } from "node:fs";
import type { Socket } from "node:net";
import { promisify } from "node:util";
import { afterAll, expect, onTestFinished, test } from "vitest";
import { ClusterServiceService } from "../../../../src/gen/mesh/v1/cluster_service.js";
import { explainTlsFailure } from "../../../../src/rpc/transport/tls-mismatch.js";
import { connect, createClient } from "../../../../src/sdk/client/index.js";
import { withToken } from "../../../../src/security/access/token-credentials.js";
import type { CertificateOwner } from "../../../../src/security/tls/certificate-files.js";
import { TestCertificates } from "../../../support/certificates.js";

const NODE = { role: "node", id: "n1" } as const;
const GATEWAY = { role: "gateway" } as const;
const TIMEOUT_MS = 500;
const shop = await TestCertificates.create("shop", [NODE, GATEWAY]);
const impostor = await TestCertificates.create("shop", [NODE]);
const ca = readFileSync(shop.filesOf(NODE).ca);

afterAll(() => [shop, impostor].forEach((certificates) => certificates.remove()));

function tlsOf(certificates: TestCertificates, owner: CertificateOwner): ServerCredentials {
  const { certificate, key } = certificates.filesOf(owner);
  const pair = { cert_chain: readFileSync(certificate), private_key: readFileSync(key) };
  return ServerCredentials.createSsl(null, [pair]);
}

/** Starts a server that records the token of each call. */
async function startServer(credentials: ServerCredentials) {
  const tokens: unknown[] = [];
  const server = new Server();
  server.addService(
    { getCluster: ClusterServiceService.getCluster },
    {
      getCluster(call: ServerUnaryCall<unknown, unknown>, respond: (error: object) => void) {
        tokens.push(...call.metadata.get("authorization"));
        respond({ code: status.UNAVAILABLE });
      },
    },
  );
  const port = await promisify(server.bindAsync.bind(server))("127.0.0.1:0", credentials);
  onTestFinished(() => server.forceShutdown());
  return { nodes: `127.0.0.1:${port}`, tokens };
}

test("a node of the mesh gets the token", async () => {
  const { nodes, tokens } = await startServer(tlsOf(shop, NODE));
  const call = () => connect({ nodes, token: "secret", tls: { ca }, timeoutMs: TIMEOUT_MS });
  await expect.poll(() => call().catch(() => tokens)).toContain("Bearer secret");
});

test.each([
  ["has another CA", tlsOf(impostor, NODE), { ca }, "certificate is not trusted"],
  ["is another mesh's node", tlsOf(shop, NODE), { ca, mesh: "bank" }, "node n1 of mesh shop, not"],
  ["is not a node", tlsOf(shop, GATEWAY), { ca }, "gateway of mesh shop, not to a node"],
  ["has no TLS", ServerCredentials.createInsecure(), { ca }, "the server does not use TLS"],
  [
    "needs TLS",
    tlsOf(shop, NODE),
    undefined,
    "the server closed the connection: if the mesh uses TLS",
  ],
])("a server that %s gets no token", async (_name, credentials, tls, explanation) => {
  const { nodes, tokens } = await startServer(credentials);
  const options = { nodes, token: "secret", tls, timeoutMs: TIMEOUT_MS };
  const client = createClient(options);
  onTestFinished(() => client.close());

  // On a busy machine, a call can time out before the handshake has failed.
  for (const call of [
    () => connect(options),
    () => client.submit("a", {}),
    () => client.queues.get("a"),
  ])
    await expect.poll(() => call().catch(String)).toContain(explanation);

  expect(tokens).toEqual([]);
});

test("another machine gets no token without TLS", async () => {
  const channel = withToken(undefined, { token: () => "secret" });
  const socket = { remoteAddress: "192.0.2.1", destroy: () => undefined } as unknown as Socket;

  const attempt = channel._createSecureConnector({ path: "node" }, {}).connect(socket);

  expect(String(await attempt.catch(explainTlsFailure))).toMatch(
    /^TlsMismatch: cannot send a token to 192.0.2.1 without TLS: .*connection string/,
  );
});
