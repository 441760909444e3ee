// Tests large values with the nodes and the SDK of the last release that limited them to 1 MiB.
import { createRequire } from "node:module";
import path from "node:path";
import * as bullmq from "bullmq";
import * as workerSdk from "taskmesh/worker";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import * as backend from "../../../src/sdk/bullmq/index.js";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { waitFor } from "../../support/wait-for.js";
import { MixedMesh, WAIT_TIMEOUT_MS } from "./mixed-mesh.js";
import { BUILD_TIMEOUT_MS, buildRelease, hasHistory, type Release, RELEASES } from "./releases.js";

const RELEASE = RELEASES.find(({ formatVersion }) => formatVersion === 7) as Release;
/** More than a node of that release accepts in a worker's message. */
const LARGE = "x".repeat(5_000_000);
const OPTIONS = { connection: {} };

let mesh: MixedMesh;
let released: Build;

interface Build {
  readonly bullmq: typeof bullmq;
  readonly backend: typeof backend;
  readonly worker: typeof workerSdk;
}

const current: Build = { bullmq, backend, worker: workerSdk };

function open(build: Build, name: string) {
  const { Queue, QueueEvents, Worker } = build.bullmq;
  const factory = build.backend.taskmeshBackend({ nodes: mesh.addresses });
  const tracked = <T extends { close(): Promise<void> }>(object: T): T => {
    onTestFinished(() => object.close());
    return object;
  };
  return {
    queue: tracked(new Queue(name, OPTIONS, factory)) as bullmq.Queue,
    events: () => tracked(new QueueEvents(name, OPTIONS, factory)) as bullmq.QueueEvents,
    work: (processor: bullmq.Processor) => tracked(new Worker(name, processor, OPTIONS, factory)),
  };
}

async function runNative(build: Build, type: string) {
  const worker = build.worker.createWorker({
    nodes: mesh.addresses,
    handlers: { [type]: () => LARGE },
  });
  onTestFinished(() => worker.stop());
  await worker.start();
  return mesh.http.waitUntilFinished((await mesh.http.submit({ type })).id);
}

describe.runIf(hasHistory)("large values", { timeout: WAIT_TIMEOUT_MS }, () => {
  beforeAll(async () => {
    buildCli();
    const oldBuild = await buildRelease(RELEASE);
    const load = createRequire(path.join(oldBuild, "package.json"));
    released = {
      bullmq: load("bullmq") as typeof bullmq,
      backend: load("taskmesh/bullmq") as typeof backend,
      worker: load("taskmesh/worker") as typeof workerSdk,
    };
    mesh = await MixedMesh.create(["n1"]);
    await mesh.startAll(oldBuild);
    await waitFor("the format is active", () => mesh.http.supportsVersion(RELEASE.formatVersion));
  }, BUILD_TIMEOUT_MS);
  afterAll(() => mesh.close());

  test("fail a task or job once on a released node, and name the upgrade", async () => {
    const remedy = "the maximum is 1048576: upgrade and start every node";
    const task = await runNative(current, "before");
    expect(task).toMatchObject({ status: "dead", attempts: 1 });
    expect(task.error?.message).toContain(remedy);

    const { queue, events, work } = open(current, "before");
    work(() => Promise.resolve(LARGE));
    const job = await queue.add("job", {}, { attempts: 3 });
    await expect(job.waitUntilFinished(events())).rejects.toThrow(remedy);
    expect((await queue.getJob(job.id ?? ""))?.attemptsStarted).toBe(1);
  });

  describe("after the upgrade", () => {
    beforeAll(async () => {
      await mesh.stop("n1");
      mesh.startNode("n1", packageRoot);
      await waitFor("the mesh is upgraded", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
    }, WAIT_TIMEOUT_MS);

    test("reach a released worker", async () => {
      const { queue, events } = open(current, "to-released");
      open(released, "to-released").work(({ data }) => Promise.resolve(data === LARGE));
      expect(await (await queue.add("job", LARGE)).waitUntilFinished(events())).toBe(true);
    });

    test("go from a released producer to its events, although the job is removed", async () => {
      const { queue, events } = open(released, "from-released");
      const listener = events();
      await listener.waitUntilReady();
      const job = await queue.add("job", LARGE, { removeOnComplete: true });
      const finished = job.waitUntilFinished(listener);
      await job.getState();

      open(current, "from-released").work(({ data }) => Promise.resolve(data));

      expect((await finished) === LARGE).toBe(true);
    });

    test("fail a released worker's task once", async () => {
      expect(await runNative(released, "after")).toMatchObject({ status: "dead", attempts: 1 });
    });
  });
});
