// PresenceService over gRPC, on a node that requires tokens.
import { once } from "node:events";
import { credentials, Metadata, status, type StatusObject } from "@grpc/grpc-js";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import {
  type HoldRequest,
  PresenceServiceClient,
  type Testimony,
} from "../../../src/gen/mesh/v1/presence_service.js";
import { RawWorker } from "../../support/raw-worker.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";

const tokens = new TestTokens();
const operatorToken = tokens.add("operator", "operate");
const mailToken = tokens.add("mail", "operate:mail");
const readToken = tokens.add("reader", "read");
const peerToken = tokens.add("peer", "mesh");
let mesh: TestMesh;
afterAll(() => tokens.remove());

function useMesh(fastTakeover: boolean): void {
  beforeAll(async () => {
    mesh = await startMesh({ nodes: 1, tokens, worker: { leaseMs: undefined, fastTakeover } });
  });
  afterAll(() => mesh.close());
}

function connect(token: string) {
  const client = new PresenceServiceClient(mesh.addressOf("n1"), credentials.createInsecure());
  onTestFinished(() => client.close());
  const metadata = new Metadata();
  metadata.set("authorization", `Bearer ${token}`);
  return { client, metadata };
}

function openHoldStream(pings: readonly HoldRequest[], token = operatorToken) {
  const { client, metadata } = connect(token);
  const stream = client
    .hold(metadata)
    .on("error", () => undefined)
    .resume();
  onTestFinished(() => stream.cancel());
  for (const ping of pings) stream.write(ping);
  return { stream, ended: new Promise<StatusObject>((resolve) => stream.on("status", resolve)) };
}

async function establishPresence(workerId: string, token = operatorToken) {
  const ping = { workerId, slot: 0 };
  const connection = openHoldStream([ping], token);
  await once(connection.stream, "data");
  connection.stream.write(ping);
  await once(connection.stream, "data");
  return connection;
}

function inquire(workerId: string, token = peerToken): Promise<Testimony | undefined> {
  const { client, metadata } = connect(token);
  return new Promise((resolve, reject) => {
    client.inquire({ workerIds: [workerId] }, metadata, (error, response) => {
      if (error === null) resolve(response.testimonies[0]);
      else reject(error);
    });
  });
}

/** A worker that runs one task of the queue, under a lease that outlasts the test. */
async function busyWorker(queue: string) {
  const worker = new RawWorker(mesh.addressOf("n1"), () => undefined, operatorToken);
  onTestFinished(() => worker.close());
  worker.hello({ name: queue, types: [queue], longLeaseMs: 3_600_000 });
  const welcome = await waitFor(
    "the worker has received its welcome",
    () => worker.received.find((one) => one.$case === "welcome")?.value,
  );
  worker.startKeepalives();
  await waitFor("the worker has received a lease", () =>
    worker.received.some(({ $case }) => $case === "lease"),
  );
  const { id } = await mesh.http.submit({ type: queue, queue });
  await waitFor("the task runs", async () => (await mesh.http.task(id)).status === "running");
  return { ...welcome, worker, task: () => mesh.http.task(id) };
}

describe("by default", () => {
  useMesh(true);

  test.for([
    ["an empty ID", "worker_id", [{ workerId: "", slot: 0 }]],
    ["a long ID", "worker_id", [{ workerId: "a~".repeat(65), slot: 0 }]],
    ["a fourth slot", "slot", [{ workerId: "a~1", slot: 3 }]],
    ["a changed ID", "worker_id", ["a~1", "a~1", "b~1"].map((workerId) => ({ workerId, slot: 0 }))],
    ["a changed slot", "slot", [0, 0, 1].map((slot) => ({ workerId: "a~1", slot }))],
  ] as const)("%s is rejected and not treated as a crash", async ([, field, pings]) => {
    const { code, details } = await openHoldStream(pings).ended;

    expect(code).toBe(status.INVALID_ARGUMENT);
    expect(details).toContain(field);
    expect((await inquire("a~1"))?.closed).not.toBe(true);
  });

  test("Hold requires the operate role, and Inquire the mesh role", async () => {
    const denied = { code: status.PERMISSION_DENIED };

    expect(await openHoldStream([{ workerId: "c~1", slot: 0 }], readToken).ended).toMatchObject(
      denied,
    );
    await expect(inquire("c~1", operatorToken)).rejects.toMatchObject(denied);
  });

  test("a scoped token holds streams only for workers within its queues", async () => {
    const [mail, { workerId }] = await Promise.all([busyWorker("mail"), busyWorker("reports")]);
    await establishPresence(mail.workerId, mailToken);
    const { code } = await openHoldStream([{ workerId, slot: 0 }], mailToken).ended;

    expect(code).toBe(status.PERMISSION_DENIED);
    expect(await inquire(workerId)).toBeUndefined();
    expect(await inquire(mail.workerId)).toMatchObject({ present: true });
  });

  test("a silent stream ends with OK and is not reported as closed", async () => {
    const { ended } = await establishPresence("silent~1");

    expect(await ended).toMatchObject({ code: status.OK });
    expect(await inquire("silent~1")).toMatchObject({ present: true, closed: false });
  });

  test("a half-closed stream is reported as closed, so it does not end with OK", async () => {
    const { stream, ended } = await establishPresence("half~1");
    stream.end();

    expect(await ended).toMatchObject({ code: status.INVALID_ARGUMENT });
    expect(await inquire("half~1")).toMatchObject({ closed: true });
  });

  test("closing all streams releases the worker's task", async () => {
    const { worker, workerId, fastTakeover, task } = await busyWorker("crashes");
    (await establishPresence(workerId)).stream.cancel();
    worker.close();

    expect(fastTakeover).toBe(true);
    await expect.poll(task).toMatchObject({ history: [{ outcome: "lost" }] });
  });
});

describe("with worker.fastTakeover off", () => {
  useMesh(false);

  test("a worker that closes all streams keeps its task", async () => {
    const { worker, workerId, fastTakeover, task } = await busyWorker("crashes");
    (await establishPresence(workerId)).stream.cancel();
    worker.close();
    await waitFor("the close is reported", async () => (await inquire(workerId))?.closed);
    await waitFor("the report expires", async () => (await inquire(workerId)) === undefined);

    expect(fastTakeover).toBe(false);
    expect(await task()).toMatchObject({ status: "running", workerId });
  });
});
