// Runs BullMQ programs on Redis and on a mesh and compares the results, then tests behaviour specific to a
// mesh.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import { QueueEvents, setDefaultBackendFactory } from "bullmq";
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import {
  type BackendOptions,
  meshQueueName,
  taskmeshBackend,
} from "../../../../src/sdk/bullmq/index.js";
import { Session } from "../../../../src/sdk/bullmq/session.js";
import { buildCli, plainEnvironment } from "../../../support/built-cli.js";
import { RedisServer } from "../../../support/redis-server.js";
import { runProgram } from "../../../support/run-program.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";
import { TestTokens } from "../../../support/tokens.js";
import { waitFor } from "../../../support/wait-for.js";
import { Application, gate, type TestQueue, waitForCounts } from "./application.js";
import { BULL_BOARD_PROGRAM } from "./bull-board-program.js";
import { FLOW_PROGRAMS } from "./flow-programs.js";
import { NESTJS_PROGRAM } from "./nestjs-program.js";
import { IMPLICIT_PROGRAMS } from "./implicit-programs.js";
import { PRODUCER_PROGRAMS } from "./producer-programs.js";
import type { Program } from "./program.js";
import { WORKER_PROGRAMS } from "./worker-programs.js";

const PROGRAMS = [
  ...PRODUCER_PROGRAMS,
  ...WORKER_PROGRAMS,
  ...FLOW_PROGRAMS,
  ...IMPLICIT_PROGRAMS,
  NESTJS_PROGRAM,
  BULL_BOARD_PROGRAM,
];

const tokens = new TestTokens();
const scopedToken = tokens.add("scoped", `operate:${meshQueueName("{scoped}")}`);
let mesh: TestMesh;
let redis: RedisServer;

beforeAll(async () => {
  buildCli();
  [mesh, redis] = await Promise.all([startMesh({ tokens }), RedisServer.start()]);
}, 300_000);

afterAll(async () => {
  setDefaultBackendFactory(undefined);
  await Promise.all([mesh.close(), redis.stop()]);
  tokens.remove();
});

type BackendOverrides = Pick<BackendOptions, "token" | "priority">;

function backendOptions(overrides: BackendOverrides = {}): BackendOptions {
  const nodes = ["n1", "n2", "n3"].map((id) => mesh.addressOf(id));
  return { nodes, token: tokens.admin, timeoutMs: 60_000, ...overrides };
}

function newApplication(queue: string): Application {
  const app = new Application(queue, { host: "127.0.0.1", port: redis.port });
  onTestFinished(() => app.close());
  return app;
}

function newMeshApplication(queue: string, overrides?: BackendOverrides): Application {
  setDefaultBackendFactory(taskmeshBackend(backendOptions(overrides)));
  return newApplication(queue);
}

async function observe(program: Program, app: Application): Promise<object> {
  const observed = await program.run(app);
  expect(app.errors).toEqual([]);
  await app.close();
  return observed;
}

describe("a program behaves the same on a mesh as on Redis", () => {
  for (const [index, program] of PROGRAMS.entries()) {
    test(program.title, async () => {
      setDefaultBackendFactory(undefined);
      const onRedis = await observe(program, newApplication(`program-${index}`));
      expect(onRedis).toMatchObject(program.expected);
      await redis.withClient((client) => client.flushall());

      expect(await observe(program, newMeshApplication(`program-${index}`))).toEqual(onRedis);
      expect(await redis.withClient((client) => client.dbsize())).toBe(0);
    });
  }
});

describe("only on a mesh", () => {
  test("an upsert does not repeat an occurrence that ran while BullMQ computed it", async () => {
    const app = newMeshApplication("slow-upsert");
    const atMs = Date.now() + 1_000;
    const ran = gate();
    const upsert = (ready: Promise<void>) =>
      app
        .queue({ settings: { repeatStrategy: () => ready.then(() => atMs) } })
        .upsertJobScheduler("s", { pattern: "0 0 1 1 *" }, { opts: { removeOnComplete: true } });
    const slow = upsert(ran.opened);
    await upsert(Promise.resolve());
    app.worker(() => Promise.resolve()).once("completed", ran.open);

    expect((await slow).delay).toBeGreaterThan(0);
  });

  test("a job that reaches a closing worker shows no sign of it", async () => {
    const app = newMeshApplication("closing");
    const [queue, events] = [app.queue(), await app.events()];
    const returned: string[] = [];
    events.on("waiting", ({ jobId, prev }) => prev === "active" && returned.push(jobId));

    for (let turns = 1; turns <= 8; turns += 1) {
      const worker = app.worker(() => Promise.resolve(), { name: "closing" });
      await new Promise<void>((resolve) => worker.once("drained", resolve));
      await queue.add("warm-up", {}).then((job) => job.waitUntilFinished(events));
      const added = queue.add("late", {});
      for (let turn = 0; turn < turns; turn += 1) await new Promise(setImmediate);
      await Promise.all([worker.close(), added]);

      expect((await queue.getWaiting()).filter((job) => job.processedBy)).toEqual([]);
    }

    expect(returned).toEqual([]);
  });

  test.for<[string, (queue: TestQueue) => Promise<unknown>]>([
    [
      "the option group of BullMQ Pro",
      (queue) =>
        queue.addBulk(
          [{}, { attempts: 1, group: { id: "a" } }].map((opts) => ({
            name: "a",
            data: {},
            opts,
          })),
        ),
    ],
    [
      "a jobId of over 4096 characters",
      (queue) => queue.add("a", {}, { jobId: "x".repeat(4_097) }),
    ],
    ["the option repeat", (queue) => queue.add("a", {}, { repeat: { every: 1_000 } })],
  ])(
    "%s is rejected with an error that names it, and nothing is stored",
    async ([feature, use]) => {
      const queue = newMeshApplication("unsupported").queue();

      await expect(use(queue)).rejects.toThrow(`does not support ${feature}`);
      expect(await queue.count()).toBe(0);
    },
  );

  test("a time that is passed as a duration is shortened to ten years", async () => {
    const [queue, ms] = [newMeshApplication("far").queue(), Date.now()];
    const job = await queue.add("a", {}, { delay: ms, deduplication: { id: "a", ttl: ms } });
    await job.changeDelay(ms);
    await queue.rateLimit(ms);

    expect([await job.getState(), await queue.getDeduplicationJobId("a")]).toEqual([
      "delayed",
      job.id,
    ]);
    expect(Math.round((await queue.getRateLimitTtl()) / (365 * 86_400_000))).toBe(10);
  });

  test("the priority option is rejected", () => {
    expect(() => taskmeshBackend({ nodes: "localhost:1", priority: Math.sqrt })).toThrow(
      "priority is no longer supported: remove it",
    );
  });

  test("a plain submission is listed when it is changed, drained or started", async () => {
    const app = newMeshApplication("plain");
    const queue = app.queue();
    await queue.add("own", {});
    const submit = (data: unknown, more = {}) =>
      mesh.http.submit({ type: "bullmq:plain", queue: "plain", data, ...more });
    await app.worker(() => Promise.resolve()).waitUntilReady();
    await waitForCounts(queue, { completed: 1 });
    await queue.pause();

    await submit({ name: "drained", data: {} });
    await queue.drain();
    const later = await submit({ name: "promoted", data: {} }, { delayMs: 3_600_000 });
    await (await queue.getJob(later.id))?.promote();
    expect(await queue.count()).toBe(1);
    await submit({ name: "odd", data: {}, id: 7, opts: { priority: -1 } });
    await queue.resume();

    await waitForCounts(queue, { completed: 3 });
    const names = (await queue.getCompleted()).map(({ name }) => name);
    expect([names.sort(), app.errors]).toEqual([["odd", "own", "promoted"], []]);
  });

  test("a scoped token runs jobs in its queue, and cannot use another", async () => {
    const app = newMeshApplication("{scoped}", { token: scopedToken });
    const [queue, events] = [app.queue(), await app.events()];
    app.worker(async (job) => {
      await job.log("started");
      await job.updateProgress(1);
      return "done";
    });
    const job = await queue.add("a", {}, { jobId: "own", deduplication: { id: "a" } });

    expect(await job.waitUntilFinished(events)).toBe("done");
    expect(await queue.getJobLogs("own")).toEqual({ count: 1, logs: ["started"] });
    expect(
      await mesh.http.expectOk("GET", `/tasks?queue=${meshQueueName("{scoped}")}`),
    ).toMatchObject({
      tasks: [{ status: "completed", result: "done" }],
    });
    expect(app.errors).toEqual([]);
    await expect(app.queue({}, "foreign").add("a", {})).rejects.toMatchObject({
      code: "forbidden",
    });
  });

  test("a job fails if the mesh rejects the record of its failure", async () => {
    const queue = newMeshApplication("rejected").queue();
    const job = await queue.add("a", {}, { priority: 1, attempts: 2 });

    const spy = vi.spyOn(Session.prototype, "rankOf").mockReturnValue(2 ** 31);
    onTestFinished(() => spy.mockRestore());

    newMeshApplication("rejected").worker(() => Promise.reject(new Error("no")));

    await waitForCounts(queue, { active: 0, failed: 1 });
    expect((await queue.getJob(job.id ?? ""))?.failedReason).toMatch(/could not be stored.*: no$/);
  });

  test("the jobs of a killed worker process resume before their locks would expire", async () => {
    const app = newMeshApplication("killed");
    const queue = app.queue();
    await queue.addBulk(["a", "b", "c"].map((name) => ({ name, data: {} })));
    const script = fileURLToPath(new URL("stuck-worker.mjs", import.meta.url));
    const options = JSON.stringify({ ...backendOptions(), namespace: "_default" });
    const child = spawn(process.execPath, [script, app.name, options], {
      env: plainEnvironment(),
      stdio: ["ignore", "pipe", "inherit"],
    });
    onTestFinished(() => void child.kill("SIGKILL"));
    let output = "";
    child.stdout.on("data", (chunk: Buffer) => (output += chunk.toString()));
    await waitFor("the process runs all three jobs", () => output.split("\n").length > 3);
    const resumed: unknown[] = [];
    const successor = app.worker(({ name, attemptsMade, stalledCounter }) =>
      Promise.resolve(resumed.push([name, attemptsMade, stalledCounter])),
    );
    await successor.waitUntilReady();

    child.kill("SIGKILL");

    // On Redis, the locks alone last for 30 seconds.
    await waitFor("the jobs have resumed", () => resumed.length === 3, 15_000);
    await waitForCounts(queue, { completed: 3 });
    expect(resumed.toSorted()).toEqual(["a", "b", "c"].map((name) => [name, 0, 1]));
  });

  test("delays are correct under fake timers and a clock that is an hour behind", async () => {
    const script = fileURLToPath(new URL("faked-clock.mjs", import.meta.url));
    const options = JSON.stringify(backendOptions());

    const { output } = await runProgram(process.execPath, [script, "faked", options]);

    expect(output).toBe("soon delayed\n");
  });

  test.for([{ hours: [1, 1, 1] }, { hours: [1, 2, 3] }])(
    "replicas that upsert a scheduler together leave one job: $hours",
    async ({ hours }) => {
      // Each queue has its own connection.
      const queues = hours.map(() => newMeshApplication(`replicas-${hours.join("")}`).queue());
      await Promise.all(queues.map((queue) => queue.count()));

      await Promise.all(
        queues.map((queue, index) =>
          queue.upsertJobScheduler("s", { every: (hours[index] ?? 0) * 3_600_000 }),
        ),
      );

      const [queue] = queues as [TestQueue];
      const next = (await queue.getJobScheduler("s"))?.next;
      expect((await queue.getJobs()).map(({ id }) => id)).toEqual([`repeat:s:${next}`]);
    },
  );

  test("a flow is a family of tasks, and a cancelled child fails its parent", async () => {
    const app = newMeshApplication("operated");
    const child = {
      name: "child",
      queueName: "operated-child",
      opts: { failParentOnFailure: true },
    };
    const { job } = await app
      .flows()
      .add({ name: "parent", queueName: app.name, children: [child] });
    const processed: string[] = [];
    app.worker(({ name }) => Promise.resolve(processed.push(name)));
    const idsOf = async (query: string) =>
      (await mesh.http.expectOk<{ tasks: { id: string }[] }>("GET", `/tasks?${query}`)).tasks.map(
        ({ id }) => id,
      );
    const [[parentId], [childId]] = [
      await idsOf(`queue=${app.name}`),
      await idsOf(`queue=${child.queueName}`),
    ];

    expect(await idsOf(`parent=${parentId}`)).toEqual([childId]);
    expect(JSON.stringify(await mesh.http.expectOk("GET", `/tasks/${parentId}/why`))).toContain(
      "child",
    );
    await mesh.http.expectOk("DELETE", `/tasks/${childId}`);

    await expect.poll(() => job.getState()).toBe("failed");
    expect(processed).toEqual([]);
  });

  test("why reports a failed child that blocks its parent", async () => {
    const app = newMeshApplication("blocked");
    const children = [{ name: "child", queueName: app.name }];
    await app.flows().add({ name: "parent", queueName: app.name, children });
    app.worker(() => Promise.reject(new Error("no")));
    await waitForCounts(app.queue(), { failed: 1 });

    const { tasks } = await mesh.http.expectOk<{ tasks: [{ id: string }] }>(
      "GET",
      `/tasks?queue=${app.name}&status=scheduled`,
    );

    expect(JSON.stringify(await mesh.http.expectOk("GET", `/tasks/${tasks[0].id}/why`))).toContain(
      "0 of 1 unfinished, and 1 dead that must be retried or deleted",
    );
  });

  test("an event ID from Redis selects the events from its time onward", async () => {
    const app = newMeshApplication("redis-event-id");
    const queue = app.queue();
    await queue.add("old", {});
    const sinceMs = Date.now() + 1;
    await waitFor("the time has passed", () => Date.now() > sinceMs + 50);
    await queue.add("new", {});
    const names: string[] = [];

    const { connection } = app;
    const events = new QueueEvents(app.name, { connection, lastEventId: `${sinceMs}-0` });
    onTestFinished(() => events.close());
    events.on("added", ({ name }) => names.push(name));

    await expect.poll(() => names).toEqual(["new"]);
  });

  test("options that are null count as absent", async () => {
    const app = newMeshApplication("nulls");
    const names = ["priority", "delay", "jobId", "removeOnComplete", "deduplication", "lifo"];
    await app.queue().add("a", {}, Object.fromEntries(names.map((name) => [name, null])));

    app.worker(() => Promise.resolve(), { removeOnComplete: null as never });

    await waitForCounts(app.queue(), { completed: 1 });
  });

  test("a job starts with the progress and data that it was given while it waited", async () => {
    const app = newMeshApplication("changed");
    const queue = app.queue();
    const [first, second] = [await queue.add("a", "old"), await queue.add("b", "old")];
    await Promise.all([first.updateProgress(40), second.updateData("new")]);
    const seen: unknown[] = [];

    app.worker(({ progress, data }) => Promise.resolve(seen.push([progress, data])));

    await expect
      .poll(() => seen)
      .toEqual([
        [40, "old"],
        [0, "new"],
      ]);
  });

  test("a job ID that is used again runs with its new data", async () => {
    const app = newMeshApplication("reused");
    const queue = app.queue();
    await queue.add("a", "old");
    await queue.obliterate();
    await queue.add("a", "new");
    const seen: unknown[] = [];

    app.worker(({ id, data }) => Promise.resolve(seen.push([id, data])));

    await expect.poll(() => seen).toEqual([["1", "new"]]);
  });

  test("a limiter admits its whole count to a worker with more slots", async () => {
    const app = newMeshApplication("limited");
    const queue = app.queue();
    await queue.addBulk(Array.from({ length: 30 }, () => ({ name: "a", data: {} })));

    app.worker(() => Promise.resolve(), {
      concurrency: 20,
      limiter: { max: 7, duration: 3_600_000 },
    });

    await waitForCounts(queue, { completed: 7, waiting: 23, active: 0 });
  });

  test("a job is shown under its own ID, and is found by it", async () => {
    const queue = newMeshApplication("own-id").queue();
    const { id: externalId = "" } = await queue.add("a", {}, { jobId: "invoice-1042" });

    const { tasks } = await mesh.http.expectOk<{ tasks: { id: string }[] }>(
      "GET",
      `/tasks?q=${externalId}`,
    );

    expect(tasks).toMatchObject([{ externalId }]);
    expect(await mesh.http.expectOk("GET", `/tasks/${tasks[0]?.id}/why`)).toMatchObject({
      externalId,
    });
  });

  test("a worker that closes returns a job that is still on its way to it", async () => {
    const app = newMeshApplication("in-flight");
    const queue = app.queue();
    const worker = app.worker(() => Promise.resolve());
    await Promise.all([once(worker, "drained"), queue.count()]);
    const leader = await mesh.leader();
    // Delays the commit of the assignment.
    for (const id of await mesh.followers()) mesh.faults.impair(leader, id, { delayMs: 80 });
    onTestFinished(() => mesh.faults.heal());

    const job = await queue.add("a", {}, { jobId: "own" });
    await worker.close();

    // This commits after any assignment to the closed worker.
    await queue.add("later", {});
    expect(["waiting", "completed"]).toContain(await job.getState());
  });

  // This test must run last, because it leaves the mesh with two nodes.
  test("a leader failure neither loses nor duplicates jobs", async () => {
    const app = newMeshApplication("failover");
    const [queue, events] = [app.queue(), await app.events()];
    const completedIds = new Set<string>();
    events.on("completed", ({ jobId }) => completedIds.add(jobId));
    const killed = gate();
    app.worker(({ data }) => killed.opened.then(() => data), { concurrency: 5 });
    const add = (from: number) =>
      Promise.all(Array.from({ length: 20 }, (_, n) => queue.add("a", from + n)));
    const before = await add(0);
    await waitForCounts(queue, { active: 5 });
    const leader = await mesh.leader();

    const addingDuringFailover = add(20);
    mesh.kill(leader);
    killed.open();
    const jobs = [...before, ...(await addingDuringFailover), ...(await add(40))];

    await waitForCounts(queue, { completed: 60, waiting: 0, active: 0, failed: 0 });
    const results = (await queue.getCompleted()).map(
      ({ id, returnvalue }) => [id, returnvalue] as const,
    );
    expect(new Map(results)).toEqual(new Map(jobs.map(({ id, data }) => [id, data])));
    await expect.poll(() => completedIds.size).toBe(60);
  });
});
