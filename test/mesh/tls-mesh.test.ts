// Tests a mesh with TLS on every connection, covering access to each call and certificate rotation under load.
import { once } from "node:events";
import { connect } from "node:tls";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { GRPC_RIGHTS } from "../../src/security/access/grpc-calls.js";
import { httpRight } from "../../src/contract/operations.js";
import { createWorker } from "../../src/sdk/worker/index.js";
import { connect as connectApplication } from "../../src/sdk/client/index.js";
import { grpcMethods } from "../../src/cli/connect/grpc-call.js";
import { type Holder, readCertificates } from "../../src/security/tls/certificate-files.js";
import { gatewayFetch } from "../../src/security/tls/gateway-fetch.js";
import { responseTo, channelWith } from "../support/answered-calls.js";
import { BackgroundLoad } from "../support/background-load.js";
import { TestCertificates } from "../support/certificates.js";
import { startMesh, type TestMesh } from "../support/start-mesh.js";
import { waitFor } from "../support/wait-for.js";

const NODES = ["n1", "n2", "n3"].map((id) => ({ role: "node", id }) as const);
const HOLDERS: readonly Holder[] = [...NODES, { role: "gateway" }, { role: "client" }];
const CLIENT = { role: "client" } as const;
/** Files are polled every 5 s, and the handshakes are slow on a busy machine. */
const RENEWAL_MS = 80_000;

describe("a mesh with TLS", () => {
  let certificates: TestCertificates;
  let mesh: TestMesh;

  beforeAll(async () => {
    certificates = await TestCertificates.create("test", HOLDERS);
    // On a busy machine, an election can outlast a test gateway's default retry period.
    const gateway = { clients: "certified", retryForMs: 15_000 };
    mesh = await startMesh({ certificates, gateway });
  });

  afterAll(async () => {
    await mesh.close();
    certificates.remove();
  });

  test("keeps running tasks through a node failure and restart", async () => {
    await mesh.submitMany(20, { type: "process", data: "hello" });
    const lost = await mesh.leader();
    mesh.kill(lost);
    await mesh.submitMany(20, { type: "process", data: "hello" });
    await mesh.restart(lost);

    expect(await mesh.violations()).toEqual([]);
  });

  test("allows each caller only the gRPC calls of its role", async () => {
    const elsewhere = await TestCertificates.create("test", HOLDERS);
    const callers = {
      "no certificate": channelWith(undefined),
      "another CA": channelWith(elsewhere, NODES[0]),
      client: channelWith(certificates),
      gateway: channelWith(certificates, { role: "gateway" }),
      node: channelWith(certificates, NODES[0]),
    };
    const address = mesh.addressOf("n1");
    const paths = [...grpcMethods().keys()];
    const seen: Record<string, Record<string, string>> = {};
    for (const path of paths) {
      const answers = Object.entries(callers).map(async ([who, channel]) => {
        return [who, await responseTo(address, path, channel)] as const;
      });
      seen[path] = Object.fromEntries(await Promise.all(answers));
    }

    const expected = paths.map((path) => {
      const right = GRPC_RIGHTS.get(`/${path}`);
      const stranger = right === "public" ? "let in" : "UNAUTHENTICATED";
      const client = right === "mesh" ? "PERMISSION_DENIED" : "let in";
      const row = { client, gateway: client, node: "let in" };
      return [path, { "no certificate": stranger, "another CA": stranger, ...row }];
    });
    expect(seen).toEqual(Object.fromEntries(expected));
    elsewhere.remove();
  }, 120_000);

  test("accepts an application with a client certificate", async () => {
    const { folder } = certificates;
    for (const place of [{ nodes: mesh.addressOf("n1") }, { gateway: mesh.http.url }]) {
      const application = await connectApplication({ ...place, tls: folder });
      const handle = await application.submit("process", "hello");

      expect(await handle.result()).toBeDefined();
      await application.close();
    }
    const files = certificates.filesOf(CLIENT);
    const none = { nodes: mesh.addressOf("n1"), tls: { ...files, key: `${folder}/none.key` } };
    await expect(connectApplication(none)).rejects.toThrow(/tls.*none\.key does not exist/);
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
    const elsewhere = await TestCertificates.create("test", [CLIENT]);
    const { ca } = readCertificates(certificates.filesOf(CLIENT));
    const shown = { ...readCertificates(elsewhere.filesOf(CLIENT)), ca };
    const send = await gatewayFetch(() => shown, "test");
    for (const call of calls) {
      const [method = "", path = ""] = call.split(" ");
      const answer = await send(mesh.http.url + path.replaceAll(/{\w+}/g, "x"), { method });
      await answer.body?.cancel();
      const isOpen = httpRight(method, path.replaceAll(/{(\w+)}/g, ":$1")) === "public";
      expect([call, answer.status !== 401]).toEqual([call, isOpen]);
    }
    elsewhere.remove();
  });

  test("loses and rejects no task while the CA and certificates are rotated", async () => {
    const shown = async (port: number): Promise<string> => {
      const socket = connect({ port, host: "127.0.0.1", rejectUnauthorized: false });
      await once(socket, "secureConnect");
      const { fingerprint256 } = socket.getPeerCertificate();
      socket.destroy();
      return fingerprint256;
    };
    const ports = [...NODES.map(({ id }) => mesh.addressOf(id)), mesh.http.url].map((address) =>
      Number(address.split(":").at(-1)),
    );
    const before = await Promise.all(ports.map(shown));
    const submitted = mesh.history.submissions.length;
    const load = new BackgroundLoad(mesh.http, mesh.history, { type: "note" });

    await certificates.trustNewAuthority();
    // Every process must trust the new CA before any presents a certificate issued by it.
    const first = { role: "node", id: "first-of-the-new-ca" } as const;
    const files = await certificates.issue(first);
    const send = await gatewayFetch(() => readCertificates(files), "test");
    const allTrust = async (): Promise<boolean> => {
      const channel = channelWith(certificates, first);
      const calls = NODES.map(({ id }) =>
        responseTo(mesh.addressOf(id), "mesh.v1.QueueService/ListQueues", channel),
      );
      const { status: code } = await send(`${mesh.http.url}/queues`);
      return code === 200 && (await Promise.all(calls)).every((answer) => answer === "let in");
    };
    await waitFor("every node and the gateway trust the new CA", allTrust, RENEWAL_MS);
    for (const holder of HOLDERS) await certificates.issue(holder);
    const allShow = async (): Promise<boolean> => {
      const now = await Promise.all(ports.map(shown));
      return now.every((one, at) => one !== before[at]);
    };
    await waitFor("every node and the gateway present a new certificate", allShow, RENEWAL_MS);
    certificates.dropOldAuthorities();
    // A restarted node connects using only the new certificates.
    const lost = await mesh.follower();
    mesh.kill(lost);
    await mesh.restart(lost);
    await mesh.whole(3);
    await load.stop();

    const answers = mesh.history.submissions.slice(submitted);
    expect(answers.length).toBeGreaterThan(0);
    expect(answers.filter(({ kind }) => kind !== "acknowledged")).toEqual([]);
    expect(await mesh.violations()).toEqual([]);
  }, 240_000);
});
