// The workers of one process share their streams, but each keeps its own fate.
import { once } from "node:events";
import { setDefaultBackendFactory } from "bullmq";
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { QueueError } from "../../../../src/contract/errors.js";
import { toClientError } from "../../../../src/rpc/calls/client-errors.js";
import { MeshRejection } from "../../../../src/rpc/calls/mesh-rejection.js";
import { problemFrom } from "../../../../src/rpc/transport/status.js";
import { taskmeshBackend } from "../../../../src/sdk/bullmq/index.js";
import { MeshQueue } from "../../../../src/sdk/bullmq/mesh-queue.js";
import { Session } from "../../../../src/sdk/bullmq/session.js";
import { buildCli } from "../../../support/built-cli.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";
import { TestTokens } from "../../../support/tokens.js";
import { waitFor } from "../../../support/wait-for.js";
import { Application, gate, HOUR_MS, waitForCounts } from "./application.js";

const tokens = new TestTokens();
const scopedToken = tokens.add("scoped", "operate:allowed");
let mesh: TestMesh;

beforeAll(async () => {
  buildCli();
  mesh = await startMesh({ tokens });
}, 300_000);
afterAll(async () => {
  setDefaultBackendFactory(undefined);
  await mesh.close();
  tokens.remove();
});

async function open(name: string, token = tokens.admin) {
  const options = { nodes: [mesh.addressOf(await mesh.follower())], token, timeoutMs: 60_000 };
  setDefaultBackendFactory(taskmeshBackend(options));
  const app = new Application(name, { host: "127.0.0.1", port: 0 });
  onTestFinished(() => app.close());
  return { app, options };
}

test("a worker that the mesh rejects does not affect the others, even if it is the first", async () => {
  const { app } = await open("allowed", scopedToken);
  const [, worker] = ["first", "allowed", "last"].map((name) =>
    app.worker(() => Promise.resolve(), {}, name),
  );

  await Promise.all([once(worker, "completed"), app.queue().add("job", {})]);

  const rejected = () => app.errors.map((one) => /first|last/.exec(one)?.[0]).sort();
  await waitFor("both rejections are reported", () => new Set(rejected()).size >= 2);
  await app.close();
  expect(rejected()).toEqual(["first", "last"]);
});

test("a fetched job starts while the worker still asks whether another is coming", async () => {
  const { app } = await open("unblocked");
  const queue = app.queue();
  // The mesh cannot report such a queue as drained.
  await queue.setGlobalRateLimit(1, HOUR_MS);
  await queue.addBulk(["first", "second"].map((name) => ({ name, data: {} })));
  const [reads, finish] = [gate(), gate()];
  const status = Reflect.get(MeshQueue.prototype, "status");
  const spy = vi.spyOn(MeshQueue.prototype, "status").mockImplementation(async function (
    this: MeshQueue,
    id,
  ) {
    if (this.held.size > 0) await reads.opened;
    return status.call(this, id);
  });
  onTestFinished(() => spy.mockRestore());
  const events: string[] = [];

  app
    .worker(
      () => {
        events.push("started");
        reads.open();
        return finish.opened;
      },
      { concurrency: 5 },
    )
    .on("active", () => events.splice(0))
    .on("drained", () => events.push("drained"));

  await waitFor("the job has started and the worker is drained", () => events.length >= 2);
  expect(events).toEqual(["started", "drained"]);
});

test.for([
  { factory: "plain", concurrency: 1 },
  { factory: "plain", concurrency: 5 },
  { factory: "wrapped", concurrency: 5 },
])(
  "a worker is not drained while its reads fail: $factory factory, $concurrency slots",
  async ({ factory, concurrency }) => {
    const { app, options } = await open(`unread-${factory}-${concurrency}`);
    const backend = taskmeshBackend(options);
    if (factory === "wrapped") setDefaultBackendFactory((...args) => backend(...args));
    const failedAtMs: number[] = [];
    const spy = vi.spyOn(MeshQueue.prototype, "status").mockImplementation(() => {
      failedAtMs.push(performance.now());
      return Promise.reject(new Error("no leader"));
    });
    onTestFinished(() => spy.mockRestore());
    const closed = app.worker(() => Promise.resolve(), { concurrency });
    let drains = 0;
    const worker = app
      .worker(() => Promise.resolve(), { concurrency })
      .on("drained", () => drains++);

    await waitFor(
      "a fetch has timed out",
      () => drains > 0 || failedAtMs.some((atMs) => atMs - failedAtMs[0] > 3_000),
    );
    expect(drains).toBe(0);
    await closed.close();

    spy.mockRestore();
    await waitFor("the worker is drained", () => drains === 1);
    await Promise.all([once(worker, "completed"), app.queue().add("job", {})]);
  },
);

test.for(["plain", "scheduled"])(
  "a %s job completes although the worker's first read of the mesh's time fails",
  async (kind) => {
    const queue = (await open(`clock-${kind}`)).app.queue();
    if (kind === "plain") await queue.add("job", {});
    else await queue.upsertJobScheduler("job", { every: HOUR_MS });
    const { app } = await open(queue.name);
    // As after a Redis outage that outlasts `timeoutMs`.
    const outage = toClientError(
      new MeshRejection(problemFrom(new QueueError("redis_unavailable", "no Redis"))),
    );
    const spy = vi.spyOn(Session.prototype, "clockReady").mockRejectedValueOnce(outage);
    onTestFinished(() => spy.mockRestore());

    const worker = app.worker(() => Promise.resolve());

    const outcomes = ["completed", "failed"].map((event) => once(worker, event).then(() => event));
    expect(await Promise.race(outcomes)).toBe("completed");
  },
);

test("all workers keep their jobs when their node stops", async () => {
  const { app } = await open("moved");
  const names = ["moved-1", "moved-2", "moved-3"];
  const [finish, starts] = [gate(), [] as string[]];
  for (const name of names)
    app.worker(() => (starts.push(name), finish.opened), { name: "mover" }, name);
  const queues = names.map((name) => app.queue({}, name));
  await Promise.all(queues.map((queue) => queue.add("job", {})));
  await waitFor("every job has started", () => starts.length === names.length);
  const worker = (await mesh.http.workers()).find(({ id }) => id.startsWith("mover~"));

  await mesh.stopNode(worker.attachedBy);
  finish.open();
  await Promise.all(queues.map((queue) => queue.add("job", {})));

  for (const queue of queues) await waitForCounts(queue, { completed: 2 });
  expect(starts).toHaveLength(2 * names.length);
});
