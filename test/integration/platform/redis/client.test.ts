// Tests the credentials and TLS server name that a client presents.
import { type EventEmitter, once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { connect, createServer, type TLSSocket } from "node:tls";
import { afterAll, assert, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { LinkTable } from "../../../../src/rpc/links/link-table.js";
import { redisConnector } from "../../../../src/rpc/links/redis-connector.js";
import {
  type ClientOptions,
  createClient,
  setAddress,
  tlsOptionsFor,
} from "../../../../src/platform/redis/client.js";
import { redis as redisSection } from "../../../../src/platform/config/redis-schema.js";
import { RedisConnection } from "../../../../src/platform/redis/connection.js";
import { endpointOf, type RedisEndpoint } from "../../../../src/platform/redis/endpoint.js";
import { sentinelEndpoint } from "../../../../src/platform/redis/sentinel.js";
import type { CertificateFiles } from "../../../../src/security/tls/certificate-files.js";
import { CertificateFolder } from "../../../../src/security/tls/certificate-folder.js";
import { TestCertificates } from "../../../support/certificates.js";
import { RedisServer } from "../../../support/redis-server.js";

function clientOf(
  endpoint: RedisEndpoint,
  options: ClientOptions = {},
): ReturnType<typeof createClient> {
  const client = createClient(endpoint, 10_000, { retryStrategy: () => null, ...options });
  client.on("error", () => undefined);
  onTestFinished(() => client.disconnect());
  return client;
}

describe("credentials", () => {
  let server: RedisServer;
  beforeAll(async () => {
    server = await RedisServer.start({ password: "root" });
    await server.withClient((client) => client.acl("SETUSER", "app", "on", ">p@ss", "+@all"));
    await server.withClient((client) => client.acl("SETUSER", "open", "on", "nopass", "+@all"));
  });
  afterAll(() => server.stop());

  test.each([
    ["app@", { password: "p@ss" }, "app"],
    [":p%40ss@", { username: "app" }, "app"],
    ["", { username: "app", password: "p@ss" }, "app"],
    ["app:p%40ss@", { username: "other", password: "wrong" }, "app"],
    [":root@", {}, "default"],
    ["open@", {}, "open"],
  ])("redis://%shost with %j logs in as %s", async (userInfo, settings, user) => {
    const client = clientOf({ url: `redis://${userInfo}127.0.0.1:${server.port}`, ...settings });
    expect(await client.acl("WHOAMI")).toBe(user);
  });
});

test("a URL with a path reaches a Unix socket", async () => {
  const file = path.join(tmpdir(), `taskmesh-redis-${process.pid}.sock`);
  const server = await RedisServer.start({ args: ["--unixsocket", file] });
  onTestFinished(() => server.stop());

  const client = clientOf({ url: `redis://localhost:1?path=${encodeURIComponent(file)}` });

  expect(await client.ping()).toBe("PONG");
});

const link = new LinkTable(1).direction("n1", "redis");
const Connector = redisConnector({ outbound: link, inbound: link, retransmits: true });

describe.each([
  ["direct", {}],
  ["chaos", { Connector }],
])("TLS on a %s connection", (_name, options) => {
  let certificates: TestCertificates;
  let files: CertificateFiles;
  beforeAll(async () => {
    certificates = await TestCertificates.create("test");
    files = await certificates.issue({ role: "node", id: "n1" });
  });
  afterAll(() => rmSync(certificates.folder, { recursive: true }));

  /** Starts a TLS server that records the SNI of each client that sends a command. */
  async function listen(): Promise<{ port: number; serverNames: unknown[] }> {
    const serverNames: unknown[] = [];
    const identity = { cert: readFileSync(files.certificate), key: readFileSync(files.key) };
    const server = createServer(identity, (socket: TLSSocket) => {
      socket.on("error", () => undefined).once("data", () => serverNames.push(socket.servername));
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    onTestFinished(() => void server.close());
    return { port: (server.address() as AddressInfo).port, serverNames };
  }

  test.each([
    ["localhost", "localhost", "localhost"],
    ["127.0.0.1", "127.0.0.1", false],
    ["localhost", "127.0.0.1", "localhost"],
    ["cluster.invalid", "localhost", "localhost"],
  ])("a URL for %s that connects to %s sends SNI %s", async (urlHost, host, name) => {
    const { port, serverNames } = await listen();
    const client = clientOf(
      { url: `rediss://${urlHost}:${port}`, tls: files },
      { ...options, lazyConnect: true },
    );
    setAddress(client, { host, port });
    client.connect().catch(() => undefined);
    await expect.poll(() => serverNames).toEqual([name]);
  });

  test("a certificate for another host is rejected", async () => {
    const { port } = await listen();
    // The same loopback server, under an address that its certificate does not list.
    const client = clientOf({ url: `rediss://[::ffff:127.0.0.1]:${port}`, tls: files }, options);
    expect(await once(client, "error")).toMatchObject([{ code: "ERR_TLS_CERT_ALTNAME_INVALID" }]);
  });

  test("the client sends SNI to the primary that a sentinel reports", async () => {
    const { port, serverNames } = await listen();
    const settings = [
      "resolve-hostnames yes",
      "announce-hostnames yes",
      `monitor main localhost ${port} 1`,
    ];
    const sentinel = await RedisServer.start({
      tls: files,
      sentinel: settings.map((line) => `sentinel ${line}`),
    });
    onTestFinished(() => sentinel.stop());
    const sentinels = [{ host: "127.0.0.1", port: sentinel.port }];
    const endpoint = { sentinels, name: "main", database: 0, tls: files };
    const namedCount = (): number => serverNames.filter((name) => name === "localhost").length;
    clientOf(endpoint, {});
    await expect.poll(namedCount).toBe(1);
    const { Connector: connector } = options as ClientOptions;
    const connection = new RedisConnection({
      endpoint,
      connector,
      commandTimeoutMs: 2_000,
      name: "test",
    });
    onTestFinished(() => connection.close());
    await expect.poll(namedCount).toBeGreaterThan(1);
  });
});

describe("a primary and a Sentinel that are addressed by IP", () => {
  const REJECTED = "ERR_TLS_CERT_ALTNAME_INVALID";
  const ACCEPTED = "accepted";

  test.each([
    ["its address", true, "gateway", "shop", "127.0.0.1", ACCEPTED],
    ["a configured machine", true, "gateway", "shop", "a.invalid", ACCEPTED],
    ["a machine that was added later", true, "node", "shop", "d.invalid", ACCEPTED],
    ["another host", true, "gateway", "shop", "d.invalid", REJECTED],
    ["a node of another mesh", true, "node", "other", "d.invalid", REJECTED],
    ["a configured machine", false, "node", "shop", "a.invalid", REJECTED],
  ] as const)(
    "with a certificate for %s, if supervised is %s",
    async (_, supervised, role, mesh, host, outcome) => {
      const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-certs-"));
      onTestFinished(() => rmSync(folder, { recursive: true }));
      const authority = new CertificateFolder(folder, mesh);
      await authority.init();
      const name = await authority.issue({ mesh, role, name: "n4" }, [host], 1);
      const certificate = path.join(folder, name);
      const ca = path.join(folder, "ca.crt");
      const tls = { ca, certificate, key: certificate.replace(/crt$/, "key") };
      const identity = { cert: readFileSync(certificate), key: readFileSync(tls.key) };
      const server = createServer(identity, (socket) => socket.on("error", () => undefined).end());
      await once(server.listen(0, "127.0.0.1"), "listening");
      onTestFinished(() => void server.close());
      const address = { host: "127.0.0.1", port: (server.address() as AddressInfo).port };
      const redis = { supervised, sentinels: ["a.invalid:26380"], tls: true, ...tls };
      const group = endpointOf({ mesh: "shop", redis: redisSection.parse(redis) });
      assert(group !== undefined && "sentinels" in group && group.tls !== undefined);
      const outcomeOf = (emitter: EventEmitter, event: string): Promise<unknown> =>
        once(emitter, event).then(
          () => ACCEPTED,
          (error: unknown) => (error as NodeJS.ErrnoException).code,
        );

      const primary = connect(tlsOptionsFor(address, group.tls));
      onTestFinished(() => void primary.destroy());
      expect(await outcomeOf(primary, "secureConnect")).toBe(outcome);
      expect(await outcomeOf(clientOf(sentinelEndpoint(group, address)), "connect")).toBe(outcome);
    },
  );
});
