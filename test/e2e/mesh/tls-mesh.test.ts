// Tests a mesh with TLS on every connection, covering access to each call and certificate rotation under load.
import { once } from "node:events";
import { connect } from "node:tls";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { GRPC_RIGHTS } from "../../../src/security/access/grpc-calls.js";
import { httpRight } from "../../../src/contract/operations.js";
import { createWorker } from "../../../src/sdk/worker/index.js";
import { connect as connectApplication } from "../../../src/sdk/client/index.js";
import { grpcMethods } from "../../../src/cli/connect/grpc-call.js";
import {
  type CertificateOwner,
  readCertificates,
} from "../../../src/security/tls/certificate-files.js";
import { gatewayFetch } from "../../../src/security/tls/gateway-fetch.js";
import { channelCredentialsFor, connectProbe, probeAccess } from "../../support/access-probe.js";
import { BackgroundLoad } from "../../support/background-load.js";
import { TestCertificates } from "../../support/certificates.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const NODES = ["n1", "n2", "n3"].map((id) => ({ role: "node", id }) as const);
const IDENTITIES: readonly CertificateOwner[] = [...NODES, { role: "gateway" }, { role: "client" }];
const CLIENT = { role: "client" } as const;
/** Files are polled every 5 s, and the handshakes are slow on a busy machine. */
const RENEWAL_TIMEOUT_MS = 80_000;

describe("a mesh with TLS", () => {
  let certificates: TestCertificates;
  let mesh: TestMesh;

  beforeAll(async () => {
    certificates = await TestCertificates.create("test", IDENTITIES);
    // On a busy machine, an election can outlast a test gateway's default retry period.
    const gateway = { retryForMs: 15_000 };
    mesh = await startMesh({ certificates, gateway });
  });

  afterAll(async () => {
    await mesh.close();
    certificates.remove();
  });

  test("keeps running tasks through a node failure and restart", async () => {
    await mesh.submitMany(20, { type: "process", data: "hello" });
    const killed = await mesh.leader();
    mesh.kill(killed);
    await mesh.submitMany(20, { type: "process", data: "hello" });
    await mesh.restart(killed);

    expect(await mesh.violations()).toEqual([]);
  });

  test("allows each caller only the gRPC calls of its role", async () => {
    const otherCa = await TestCertificates.create("test", IDENTITIES);
    const callers = {
      "no certificate": channelCredentialsFor(undefined),
      "another CA": channelCredentialsFor(otherCa, NODES[0]),
      client: channelCredentialsFor(certificates),
      gateway: channelCredentialsFor(certificates, { role: "gateway" }),
      node: channelCredentialsFor(certificates, NODES[0]),
    };
    const address = mesh.addressOf("n1");
    const clients = Object.entries(callers).map(
      ([caller, channel]) => [caller, connectProbe(address, channel)] as const,
    );
    const paths = [...grpcMethods().keys()];
    const actual: Record<string, Record<string, string>> = {};
    for (const path of paths) {
      const outcomes = clients.map(async ([caller, client]) => {
        return [caller, await probeAccess(client, path)] as const;
      });
      actual[path] = Object.fromEntries(await Promise.all(outcomes));
    }

    const expected = paths.map((path) => {
      const right = GRPC_RIGHTS.get(`/${path}`);
      const unauthenticated = right === "public" ? "let in" : "UNAUTHENTICATED";
      const client = right === "mesh" ? "PERMISSION_DENIED" : "let in";
      const row = { client, gateway: client, node: "let in" };
      return [path, { "no certificate": unauthenticated, "another CA": unauthenticated, ...row }];
    });
    expect(actual).toEqual(Object.fromEntries(expected));
    otherCa.remove();
  }, 120_000);

  test("accepts an application with a client certificate", async () => {
    const { folder } = certificates;
    for (const discovery of [{ nodes: mesh.addressOf("n1") }, { gateway: mesh.http.url }]) {
      const application = await connectApplication({ ...discovery, tls: folder });
      const handle = await application.submit("process", "hello");

      expect(await handle.result()).toBeDefined();
      await application.close();
    }
    const files = certificates.filesOf(CLIENT);
    const missingKey = {
      nodes: mesh.addressOf("n1"),
      tls: { ...files, key: `${folder}/none.key` },
    };
    await expect(connectApplication(missingKey)).rejects.toThrow(/tls.*none\.key does not exist/);
  });

  test("assigns tasks to a worker with a client certificate", async () => {
    const tls = certificates.folder;
    const worker = createWorker({
      nodes: mesh.addressOf("n1"),
      tls,
      handlers: { greet: ({ data }) => `hello ${String(data)}` },
      stopOnSignals: false,
    });
    await worker.start();
    const application = await connectApplication({ nodes: mesh.addressOf("n2"), tls });
    const handle = await application.submit("greet", "Ada");

    expect(await handle.result()).toBe("hello Ada");
    await worker.stop();
    await application.close();
  });

  test("requires a mesh certificate for all HTTP calls except public ones", async () => {
    const { calls } = await mesh.http.expectOk<{ readonly calls: string[] }>("GET", "/");
    const otherCa = await TestCertificates.create("test", [CLIENT]);
    const { ca } = readCertificates(certificates.filesOf(CLIENT));
    const presentedCertificate = { ...readCertificates(otherCa.filesOf(CLIENT)), ca };
    const send = await gatewayFetch(() => presentedCertificate, "test");
    for (const call of calls) {
      const [method = "", path = ""] = call.split(" ");
      const response = await send(mesh.http.url + path.replaceAll(/{\w+}/g, "x"), { method });
      await response.body?.cancel();
      const isPublic = httpRight(method, path.replaceAll(/{(\w+)}/g, ":$1")) === "public";
      expect([call, response.status !== 401]).toEqual([call, isPublic]);
    }
    otherCa.remove();
  });

  test("loses and rejects no task while the CA and certificates are rotated", async () => {
    const presentedCertificate = async (port: number): Promise<string> => {
      const socket = connect({ port, host: "127.0.0.1", rejectUnauthorized: false });
      await once(socket, "secureConnect");
      const { fingerprint256 } = socket.getPeerCertificate();
      socket.destroy();
      return fingerprint256;
    };
    const ports = [...NODES.map(({ id }) => mesh.addressOf(id)), mesh.http.url].map((address) =>
      Number(address.split(":").at(-1)),
    );
    const before = await Promise.all(ports.map(presentedCertificate));
    const submitted = mesh.history.submissions.length;
    const load = new BackgroundLoad(mesh.http, mesh.history, { type: "note" });

    await certificates.trustNewAuthority();
    // Every process must trust the new CA before any presents a certificate issued by it.
    const first = { role: "node", id: "first-of-the-new-ca" } as const;
    const files = await certificates.issue(first);
    const send = await gatewayFetch(() => readCertificates(files), "test");
    const isNewCaTrusted = async (): Promise<boolean> => {
      const channel = channelCredentialsFor(certificates, first);
      const calls = NODES.map(({ id }) =>
        probeAccess(connectProbe(mesh.addressOf(id), channel), "mesh.v1.QueueService/ListQueues"),
      );
      const { status: code } = await send(`${mesh.http.url}/queues`);
      return code === 200 && (await Promise.all(calls)).every((response) => response === "let in");
    };
    await waitFor(
      "every node and the gateway trust the new CA",
      isNewCaTrusted,
      RENEWAL_TIMEOUT_MS,
    );
    for (const identity of IDENTITIES) await certificates.issue(identity);
    const areAllRenewed = async (): Promise<boolean> => {
      const current = await Promise.all(ports.map(presentedCertificate));
      return current.every((one, at) => one !== before[at]);
    };
    await waitFor(
      "every node and the gateway present a new certificate",
      areAllRenewed,
      RENEWAL_TIMEOUT_MS,
    );
    certificates.dropOldAuthorities();
    // A restarted node connects using only the new certificates.
    const killed = await mesh.follower();
    mesh.kill(killed);
    await mesh.restart(killed);
    await mesh.ready(3);
    await load.stop();

    const outcomes = mesh.history.submissions.slice(submitted);
    expect(outcomes.length).toBeGreaterThan(0);
    expect(outcomes.filter(({ kind }) => kind !== "acknowledged")).toEqual([]);
    expect(await mesh.violations()).toEqual([]);
  }, 240_000);
});
