// Tests that a connection reports why it is down, and disconnects from a server that hangs, is read-only or is
// no longer the primary.
import { copyFileSync } from "node:fs";
import { afterEach, describe, expect, it } from "vitest";
import {
  RedisConnection,
  type RedisConnectionOptions,
  type RedisConnectionState,
} from "../../../../src/platform/redis/connection.js";
import { endpointOf, type RedisEndpoint } from "../../../../src/platform/redis/endpoint.js";
import { inspectRedis } from "../../../../src/platform/redis/inspection.js";
import { configSchema } from "../../../../src/platform/config/schema.js";
import { TestCertificates } from "../../../support/certificates.js";
import { fakeName } from "../../../support/fake-dns.js";
import { startRelay } from "../../../support/faulty-relay.js";
import { RedisGroup } from "../../../support/redis-group.js";
import {
  RedisServer,
  type RedisServerOptions,
  SLOW_LOADING,
} from "../../../support/redis-server.js";
import { waitFor } from "../../../support/wait-for.js";

const TIMEOUT_MS = 400;

const cleanups: (() => Promise<void> | void)[] = [];
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});

async function startRedis(options: RedisServerOptions = {}): Promise<RedisServer> {
  const server = await RedisServer.start(options);
  cleanups.push(() => server.stop());
  return server;
}

function connect(
  endpoint: RedisEndpoint,
  overrides: Partial<RedisConnectionOptions> = {},
): RedisConnection {
  const options = { commandTimeoutMs: TIMEOUT_MS, ...overrides };
  const connection = new RedisConnection({ endpoint, name: "test", ...options });
  cleanups.push(() => connection.close());
  return connection;
}

/** Issues server and client certificates from one CA. */
async function issueCertificates() {
  const certificates = await TestCertificates.create("test");
  cleanups.push(() => certificates.remove());
  const server = await certificates.issue({ role: "node", id: "redis" });
  return { server, client: await certificates.issue({ role: "client" }) };
}

function endpointFor(redis: Readonly<Record<string, unknown>>): RedisEndpoint {
  const endpoint = endpointOf(configSchema.parse({ redis }));
  if (endpoint === undefined) throw new Error("the settings define no Redis endpoint");
  return endpoint;
}

async function waitForState(connection: RedisConnection, state: Partial<RedisConnectionState>) {
  await expect.poll(() => connection.state, { timeout: 20_000 }).toMatchObject(state);
}

const disconnected = (reason: string) => ({
  connected: false,
  error: expect.stringContaining(reason) as unknown as string,
});
const healthy = { connected: true, error: undefined };

describe("a connection", () => {
  it("stays open if a reply is late only because this process has stalled", async () => {
    const connection = connect({ url: (await startRedis()).url }, { commandTimeoutMs: 1_500 });
    await waitForState(connection, healthy);
    const id = await connection.client.client("ID");

    // Timers come next in the event loop, before the socket is read.
    await new Promise(setImmediate);
    const reply = connection.client.ping().catch(() => undefined);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_600);
    await reply;

    expect(await connection.client.client("ID")).toBe(id);
  });

  it("reports a wrong password, and connects once it is correct", async () => {
    const server = await startRedis({ password: "secret" });
    const connection = connect({ url: server.url, password: "secret" });
    await waitForState(connection, healthy);

    await server.changePassword("other");
    await waitForState(connection, disconnected("WRONGPASS"));

    await server.changePassword("secret");
    await waitForState(connection, healthy);
  });

  it("reports a missing password", async () => {
    const server = await startRedis({ password: "secret" });

    await waitForState(connect({ url: server.url }), disconnected("NOAUTH"));
  });

  it("reports that Redis is loading, and connects when it finishes", async () => {
    const server = await startRedis({ appendOnly: true });
    await server.withClient(async (client) => {
      const pipeline = client.pipeline();
      for (let at = 0; at < 2_000; at += 1) pipeline.set(`key-${at}`, "x".repeat(100));
      await pipeline.exec();
    });
    await server.compact();
    const connection = connect({ url: server.url });
    await waitForState(connection, healthy);

    await server.restart(SLOW_LOADING);

    await waitForState(connection, disconnected("loading"));
    await waitForState(connection, healthy);
  });

  it("in subscriber mode disconnects from a hung server", async () => {
    const server = await startRedis();
    const connection = connect({ url: server.url }, { probeEveryMs: 300 });
    await waitForState(connection, healthy);
    await connection.client.subscribe("news");

    server.freeze();
    await waitForState(connection, { connected: false });

    server.thaw();
    await waitForState(connection, healthy);
  });

  it("in subscriber mode stays connected to a healthy server", async () => {
    const server = await startRedis();
    const connection = connect({ url: server.url }, { probeEveryMs: 300 });
    await waitForState(connection, healthy);
    await connection.client.subscribe("news");
    const changes: RedisConnectionState[] = [];
    connection.onChange((state) => changes.push(state));

    const pingCount = () =>
      server.withClient(async (client) =>
        Number(/cmdstat_ping:calls=(\d+)/.exec(await client.info("commandstats"))?.[1]),
      );
    const before = await pingCount();
    await waitFor(
      "the connection has sent several pings",
      async () => (await pingCount()) >= before + 3,
    );

    expect(changes).toEqual([]);
  });

  it.each(["fails", "hangs"] as const)("reconnects while DNS %s", async (fault) => {
    const server = await startRedis();
    const name = fakeName(["127.0.0.1"]);
    const connection = connect({ url: `redis://${name.host}:${server.port}` });
    await waitForState(connection, healthy);
    const before = await connection.client.client("ID");

    name.response = fault;
    await server.withClient((client) => client.client("KILL", "ID", before));

    await waitFor(
      "it has reconnected",
      async () => (await connection.client.client("ID")) > before,
    );
  });

  it("reports a write to a read-only replica", async () => {
    const server = await startRedis({ args: ["--replicaof", "127.0.0.1", "1"] });
    const connection = connect({ url: server.url });
    await waitForState(connection, healthy);
    const reportedStates: RedisConnectionState[] = [];
    connection.onChange((state) => reportedStates.push(state));

    await expect(connection.client.set("a", "b")).rejects.toThrow("READONLY");

    await waitFor("the READONLY error is reported", () =>
      reportedStates.some(({ error }) => error?.startsWith("READONLY")),
    );
  });
});

describe("a connection over TLS", () => {
  it("presents its certificate and trusts the configured CA", async () => {
    const { server: tls, client } = await issueCertificates();
    const { url } = await startRedis({ tls });

    await waitForState(connect(endpointFor({ url, ...client })), healthy);
  });

  it("connects again before its timeout if a handshake stalls", async () => {
    const { server: tls, client } = await issueCertificates();
    const relay = await startRelay((await startRedis({ tls })).port, { stalledConnections: 1 });
    const endpoint = endpointFor({ url: `rediss://127.0.0.1:${relay.port}`, ...client });

    await waitForState(connect(endpoint, { commandTimeoutMs: 60_000 }), healthy);
  });

  it("reports certificate errors, and connects once the files are fixed", async () => {
    const { server: tls, client } = await issueCertificates();
    const { url } = await startRedis({ tls });
    const files = (await issueCertificates()).client;
    const connection = connect(endpointFor({ url, ...files }));

    await waitForState(connection, disconnected("self-signed certificate in certificate chain"));
    await waitForState(
      connect(endpointFor({ url, ca: client.ca })),
      disconnected("certificate required"),
    );

    for (const file of ["ca", "certificate", "key"] as const)
      copyFileSync(client[file], files[file]);
    await waitForState(connection, healthy);
  });
});

describe("a connection through Sentinel", () => {
  it.each([
    ["hangs", "password"],
    ["is killed", "TLS"],
  ])("fails over to the new primary when the old one %s, with %s", async (failure, security) => {
    const group = await RedisGroup.start(
      security === "TLS" ? { tls: (await issueCertificates()).server } : { password: "secret" },
    );
    cleanups.push(() => group.stop());
    const endpoint = endpointFor(group.settings);
    const [writer, subscriber] = [connect(endpoint), connect(endpoint)];
    await waitForState(writer, healthy);
    await waitForState(subscriber, healthy);
    await subscriber.client.subscribe("news");
    expect(await inspectRedis(endpoint, TIMEOUT_MS, "{tm:test}:")).toMatchObject({
      kind: "usable",
    });
    expect(writer.primary).toEqual({ address: `127.0.0.1:${group.first.port}`, epoch: 0 });

    if (failure === "hangs") group.first.freeze();
    else await group.first.kill();
    await group.waitForPromotion();

    await waitFor("writes reach the new primary", async () => {
      await writer.client.set("a", "b");
      return (await group.second.withClient((client) => client.get("a"))) === "b";
    });
    await waitFor("the subscriber has connected to the new primary", async () => {
      const clients = await group.second.withClient((client) => client.call("CLIENT", "LIST"));
      return String(clients).split("name=test").length === 3;
    });
    await waitForState(subscriber, healthy);
    expect(writer.primary).toEqual({
      address: `127.0.0.1:${group.second.port}`,
      epoch: await group.promotions(),
    });
  });

  it("replaces its connections to a Sentinel if they stall", async () => {
    const group = await RedisGroup.start();
    cleanups.push(() => group.stop());
    const [sentinel = ""] = group.settings["sentinels"] as string[];
    const relay = await startRelay(Number(sentinel.split(":")[1]));
    const connection = connect(
      endpointFor({ ...group.settings, sentinels: [`127.0.0.1:${relay.port}`] }),
    );
    await waitForState(connection, healthy);
    const before = relay.connections.length;

    relay.stall();

    await waitFor("it has reconnected", () => relay.connections.length >= before + 2);
  });

  it("reconnects to the primary while no Sentinel responds", async () => {
    const group = await RedisGroup.start();
    cleanups.push(() => group.stop());
    const connection = connect(endpointFor(group.settings));
    await waitForState(connection, healthy);
    const before = await connection.client.client("ID");

    group.freezeSentinels();
    await group.first.withClient((client) => client.client("KILL", "ID", before));

    await waitFor(
      "it has reconnected",
      async () => (await connection.client.client("ID")) > before,
    );
  });

  it("counts a primary that has become a replica as temporarily unavailable", async () => {
    const server = await RedisServer.start({ args: ["--replicaof", "127.0.0.1", "1"] });
    cleanups.push(() => server.stop());
    const sentinel = await RedisServer.start({
      sentinel: [
        `sentinel monitor stale 127.0.0.1 ${server.port} 2`,
        "sentinel down-after-milliseconds stale 600000",
      ],
    });
    cleanups.push(() => sentinel.stop());
    const endpoint = endpointFor({ sentinels: [`127.0.0.1:${sentinel.port}`], name: "stale" });

    await expect
      .poll(() => inspectRedis(endpoint, TIMEOUT_MS, "{tm:test}:"))
      .toEqual({ kind: "away", reason: "it is a read-only replica of 127.0.0.1:1" });
  });

  it("reports the sentinels' error", async () => {
    const group = await RedisGroup.start();
    cleanups.push(() => group.stop());
    const endpoint = endpointFor({ ...group.settings, name: "unknown" });

    expect(await inspectRedis(endpoint, TIMEOUT_MS, "{tm:test}:")).toMatchObject({ kind: "away" });
    await waitForState(connect(endpoint), disconnected("No such master"));
  });
});
