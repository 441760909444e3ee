// Tests external workers on a real three-node mesh whose nodes do not handle their task types.
import { Channel } from "@grpc/grpc-js";
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { createWorker, NonRetryableError, type Worker } from "taskmesh/worker";
import type { Concurrency, MeshAddress, LogLine, WorkerOptions } from "taskmesh/worker";
import { WorkerServiceService } from "../../../src/gen/mesh/v1/worker_service.js";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { RawWorker } from "../../support/raw-worker.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: TestMesh;
const workers: Worker[] = [];
const logLines: LogLine[] = [];

beforeAll(async () => {
  // Long enough for a worker to keep its lease while it moves to another node on a busy machine.
  mesh = await startMesh({ worker: { leaseMs: 3_000 } });
});
afterEach(() => Promise.all(workers.splice(0).map((worker) => worker.stop())));
afterAll(() => mesh.close(), 60_000);

/** Starts a worker that connects to `node` until that node is lost. */
async function startWorker(
  node: string,
  options: Omit<WorkerOptions, keyof MeshAddress>,
): Promise<Worker> {
  const worker = createWorker({
    ...{ nodes: mesh.addressOf(node), stopOnSignals: false, stopGraceMs: 1_000 },
    log: (line) => logLines.push(line),
    ...options,
  });
  workers.push(worker);
  await worker.start();
  return worker;
}

describe("an external worker", () => {
  test("runs tasks of its types through any node", async () => {
    const nodes = [await mesh.leader(), ...(await mesh.followers())];
    for (const node of nodes) {
      const type = `greet-${node}`;
      const worker = await startWorker(node, {
        name: "greeter",
        handlers: { [type]: ({ data }) => ({ greeting: `Hello, ${String(data)}` }) },
      });

      const { id } = await mesh.http.submit({ type, data: "Ada" });

      expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
        status: "completed",
        attempts: 1,
        workerId: worker.id,
        result: { greeting: "Hello, Ada" },
      });
    }
  });

  test("shares a follower's stream to the leader with the other workers there", async () => {
    await waitFor("the mesh is upgraded", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
    const [follower = ""] = await mesh.followers();
    const createCall = vi.spyOn(Channel.prototype, "createCall");
    onTestFinished(() => createCall.mockRestore());

    for (let number = 0; number < 20; number += 1) {
      const worker = new RawWorker(mesh.addressOf(follower), () => undefined);
      onTestFinished(() => worker.close());
      worker.hello({ name: `pod-${number}`, types: ["pod"], longLeaseMs: 0 });
    }

    const pods = async () => (await mesh.http.workers()).filter(({ id }) => id.startsWith("pod-"));
    await waitFor("the leader has every worker", async () => (await pods()).length === 20);
    const paths = createCall.mock.calls.map(([path]) => path);
    // An election on a busy machine adds a stream for each node and one for the workers.
    expect(paths.filter((path) => path === WorkerServiceService.attach.path).length).toBeOneOf([
      1, 2, 3, 4,
    ]);
  });

  test("gives handlers the same context as a node: attempt, fence, log, progress and signal", async () => {
    const reasons: unknown[] = [];
    await startWorker("n1", {
      handlers: {
        second: ({ attempt }, context) => {
          context.log.info("tries", { attempt });
          if (attempt === 1) throw new Error("not yet");
          return { fence: context.fence, attempt: context.attempt };
        },
        hopeless: () => {
          throw new NonRetryableError("never");
        },
        endless: (_, context) => {
          context.progress(40);
          return new Promise((_, reject) => {
            context.signal.addEventListener("abort", () => {
              reasons.push(context.signal.reason);
              reject(context.signal.reason as Error);
            });
          });
        },
      },
    });
    const backoff = { type: "fixed", delayMs: 10 };

    const second = await mesh.http.submit({ type: "second", backoff });
    const hopeless = await mesh.http.submit({ type: "hopeless" });
    const endless = await mesh.http.submit({ type: "endless" });

    const done = await mesh.http.waitUntilFinished(second.id);
    expect(done).toMatchObject({ status: "completed", attempts: 2 });
    expect(done.result).toEqual({ fence: done.fence, attempt: 2 });
    await waitFor("the task's log has both lines", async () => {
      const path = `/tasks/${second.id}/logs`;
      const { lines } = await mesh.http.expectOk<{ lines: unknown[] }>("GET", path);
      return lines.length === 2;
    });
    expect(await mesh.http.waitUntilFinished(hopeless.id)).toMatchObject({
      status: "dead",
      attempts: 1,
    });
    await waitFor("the task has reported its progress", async () => {
      return (await mesh.http.task(endless.id)).progress === 40;
    });
    await mesh.http.expectOk("DELETE", `/tasks/${endless.id}`);
    await waitFor("the handler's signal has been aborted", () => reasons.length === 1);
    expect(reasons).toMatchObject([{ reason: "cancelled" }]);
  });

  test("takes tasks only from its queues, and /why explains why other tasks wait", async () => {
    const reportsWorker = await startWorker("n1", {
      queues: ["reports"],
      handlers: { page: () => "printed" },
    });

    const inReports = await mesh.http.submit({ type: "page", queue: "reports" });
    const inDefault = await mesh.http.submit({ type: "page" });

    expect(await mesh.http.waitUntilFinished(inReports.id)).toMatchObject({
      workerId: reportsWorker.id,
    });
    const why = await mesh.http.expectOk("GET", `/tasks/${inDefault.id}/why`);
    expect(JSON.stringify(why)).toContain('for the queue \\"default\\"');
    const other = await startWorker("n2", { handlers: { page: () => "by another" } });
    expect(await mesh.http.waitUntilFinished(inDefault.id)).toMatchObject({ workerId: other.id });
  });

  test("respects its per-type and per-queue concurrency limits", async () => {
    let running = 0;
    let maxRunning = 0;
    const trackConcurrency = async (): Promise<null> => {
      running += 1;
      maxRunning = Math.max(maxRunning, running);
      await new Promise((resolve) => setTimeout(resolve, 20));
      running -= 1;
      return null;
    };
    const others = (): Promise<null> => Promise.resolve(null);
    const limits = { types: { video: 1 }, others: 5 };
    await startWorker("n1", {
      concurrency: limits,
      handlers: { video: trackConcurrency, mails: others },
    });
    await startWorker("n2", {
      concurrency: { queues: { narrow: 2 } },
      handlers: { page: trackConcurrency },
    });
    const runAll = async (task: Readonly<Record<string, unknown>>): Promise<number> => {
      maxRunning = 0;
      const tasks = await Promise.all(Array.from({ length: 6 }, () => mesh.http.submit(task)));
      await Promise.all(tasks.map(({ id }) => mesh.http.waitUntilFinished(id)));
      return maxRunning;
    };

    expect(await runAll({ type: "video" })).toBe(1);
    expect(await runAll({ type: "page", queue: "narrow" })).toBeLessThanOrEqual(2);
    await runAll({ type: "mails" });
  });

  test.each([
    ["a gateway", () => ({ gateway: mesh.http.url })],
    ["the registry", () => ({ registry: { url: mesh.redis.url, mesh: "test" } })],
  ])("finds its mesh through %s", async (_, discovery) => {
    const handlers = { found: () => "found" };
    const worker = createWorker({ ...discovery(), handlers, stopOnSignals: false });
    workers.push(worker);
    await worker.start();

    const { id } = await mesh.http.submit({ type: "found" });

    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ result: "found" });
  });

  test("lets a handler choose the delay before the next attempt", async () => {
    await startWorker("n1", {
      handlers: {
        polite: ({ attempt }, context) => (attempt === 1 ? context.retryAfter(50) : "served"),
      },
    });
    const backoff = { type: "fixed", delayMs: 3_600_000 };

    const { id } = await mesh.http.submit({ type: "polite", backoff });

    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ result: "served", attempts: 2 });
  });

  test("is listed as a worker while it is connected, but not as a member", async () => {
    const worker = await startWorker("n2", {
      name: "mailer",
      concurrency: 3,
      handlers: { mail: () => null },
    });
    const findWorker = async () => (await mesh.http.workers()).find(({ id }) => id === worker.id);

    expect(worker.id).toMatch(/^mailer~[0-9a-f]{16}$/);
    await waitFor("the worker is active", async () => (await findWorker())?.state === "active");
    expect(await findWorker()).toMatchObject({
      role: "external",
      attachedBy: "n2",
      concurrency: 3,
    });
    const cluster = await mesh.http.expectOk<{ members: unknown[] }>("GET", "/cluster");
    expect(cluster.members).toHaveLength(3);
    const { id } = await mesh.http.submit({ type: "mail" });
    await mesh.http.waitUntilFinished(id);
    const workerTasks = await mesh.http.expectOk("GET", `/tasks?worker=${worker.id ?? ""}`);
    expect(workerTasks).toMatchObject({ tasks: [{ id }] });

    await worker.stop();
    await waitFor("the worker is no longer listed", async () => (await findWorker()) === undefined);
  });

  test("that is stopping finishes short tasks and hands back long ones", async () => {
    const stoppingWorker = await startWorker("n1", {
      stopGraceMs: 300,
      handlers: {
        wait: (task, context) =>
          new Promise((resolve) => {
            const ms = (task.data as { ms: number }).ms;
            const timer = setTimeout(() => resolve("done"), ms);
            context.signal.addEventListener("abort", () => clearTimeout(timer));
          }),
      },
    });
    const short = await mesh.http.submit({ type: "wait", data: { ms: 100 } });
    const long = await mesh.http.submit({ type: "wait", data: { ms: 60_000 } });
    for (const { id } of [short, long]) {
      await waitFor(
        "the task has started",
        async () => (await mesh.http.task(id)).startedAt !== null,
      );
    }

    await stoppingWorker.stop();
    await startWorker("n3", { handlers: { wait: () => "by another" } });

    expect(await mesh.http.waitUntilFinished(short.id)).toMatchObject({
      result: "done",
      attempts: 1,
    });
    expect(await mesh.http.waitUntilFinished(long.id)).toMatchObject({ result: "by another" });
    expect((await mesh.http.task(long.id)).history[0]?.outcome).toBe("handed_back");
  });

  test("moves to another node when its node dies, and keeps its running task", async () => {
    const node = await mesh.follower();
    let finish: (result: string) => void = () => undefined;
    let starts = 0;
    const worker = await startWorker(node, {
      handlers: {
        long: () => {
          starts += 1;
          return new Promise<string>((resolve) => (finish = resolve));
        },
      },
    });
    const { id } = await mesh.http.submit({ type: "long" });
    await waitFor("the handler has started", () => starts === 1);

    mesh.kill(node);
    await waitFor("the worker is attached to another node", async () => {
      const found = (await mesh.http.workers()).find((one) => one.id === worker.id);
      return found?.state === "active" && found.attachedBy !== node;
    });
    finish("survived");

    const task = await mesh.http.waitUntilFinished(id);
    await mesh.restart(node);
    expect(task).toMatchObject({ result: "survived", attempts: 1, workerId: worker.id });
    expect(starts).toBe(1);
  });
});

describe("a worker's options", () => {
  test("are rejected with the name of the invalid option", () => {
    const handlers = { any: () => null };

    expect(() => createWorker({ nodes: "nowhere", handlers })).toThrow(/^nodes must be/);
    expect(() => createWorker({ nodes: "a:1", handlers: {} })).toThrow(/^handlers must have/);
    expect(() => createWorker({ nodes: "a:1", handlers, concurrency: 0 })).toThrow(/^concurrency/);
    expect(() => createWorker({ nodes: "a:1", handlers, name: "a~b" })).toThrow(/^name must be/);
    const withConcurrency = (concurrency: Concurrency) => () =>
      createWorker({ nodes: "a:1", handlers, concurrency });
    expect(withConcurrency({ types: { other: 1 } })).toThrow(
      /^concurrency.types.other has no handler/,
    );
    expect(withConcurrency({ queues: { mail: 0 } })).toThrow(/^concurrency.queues.mail must be/);
    expect(withConcurrency({ queues: {} })).toThrow(/^concurrency must name/);
  });

  test("are rejected if the mesh cannot be looked up", async () => {
    const handlers = { any: () => null };
    const worker = createWorker({ gateway: "nowhere", handlers, log: () => undefined });

    await expect(worker.start()).rejects.toThrow(/gateway must be the URL/);
    await worker.stop();
  });
});
