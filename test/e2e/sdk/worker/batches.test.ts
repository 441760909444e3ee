// Batches on three nodes with default settings: the guide's example, a crashing task and a leader change.
import { type ChildProcess, fork } from "node:child_process";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test } from "vitest";
import type { Client } from "taskmesh/client";
import { startTestMesh, type TestMesh } from "taskmesh/testing";
import { type BatchHandler, createWorker, type WorkerOptions } from "taskmesh/worker";
import { waitFor } from "../../../support/wait-for.js";
import { runBlock } from "../guide-blocks.js";

let mesh: TestMesh;
let client: Client;

beforeAll(async () => {
  mesh = await startTestMesh({ nodes: 3, acceptUnknownTypes: true });
  client = await mesh.connect({ timeoutMs: 120_000 });
}, 120_000);
afterEach(() => mesh.reset());
afterAll(() => mesh.stop());

test("the guide's example runs as printed", async () => {
  const texts: string[] = [];
  const embed = (batch: string[]) => batch.map((text) => [texts.push(text)]);
  const onMesh = (options: WorkerOptions) => {
    const worker = createWorker({ ...options, nodes: mesh.nodes } as WorkerOptions);
    onTestFinished(() => worker.stop());
    return worker;
  };

  await runBlock("batches.md", "waitMs", { client, createWorker: onMesh, model: { embed } });

  await waitFor("the batch has run", () => texts.length > 0);
  expect(texts).toEqual(["Hello"]);
});

test("a task that crashes its worker is the only one to die", { timeout: 180_000 }, async () => {
  const data = Array.from({ length: 50 }, (_, index) => (index === 20 ? "poison" : index));
  const handles = await Promise.all(
    data.map((one) => client.submit("crashing", one, { maxAttempts: 1 })),
  );
  let worker: ChildProcess;
  const restart = (): void => {
    worker = fork(path.join(import.meta.dirname, "crashing-batches.mjs"), [mesh.nodes.join()]);
    worker.once("exit", restart);
  };
  restart();
  onTestFinished(() => void worker.off("exit", restart).kill("SIGKILL"));

  const outcomes = await Promise.allSettled(handles.map((handle) => handle.result()));

  expect(data.filter((_, index) => outcomes[index]?.status === "rejected")).toEqual(["poison"]);
  expect((await client.get(handles[20]?.id ?? "")).error?.name).toBe("NodeLost");
});

test("across a leader change, each task runs once and no worker exceeds its slots", async () => {
  const seen: unknown[] = [];
  let [running, maxRunning] = [0, 0];
  const handler: BatchHandler = async (tasks) => {
    maxRunning = Math.max(maxRunning, (running += 1));
    for (const { data, stream } of tasks) stream(seen.push(data));
    await sleep(50);
    running -= 1;
    return tasks.map(({ data }) => data);
  };
  const numbers = [...Array(2_000).keys()];
  const handles = await Promise.all(numbers.map((number) => client.submit("echo", number)));
  const handlers = { echo: { batch: { size: 20, waitMs: 100 }, handler } };
  await mesh.startWorker({ handlers, concurrency: 2, log: () => undefined });

  await waitFor("some batches have run", () => seen.length >= 200);
  await mesh.kill(await mesh.leader());

  expect(await Promise.all(handles.map((handle) => handle.result()))).toEqual(numbers);
  expect(seen).toHaveLength(numbers.length);
  expect(maxRunning).toBe(2);
}, 120_000);
