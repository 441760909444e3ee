// Tests that external workers that violate the protocol affect only their own tasks, on a real three-node mesh.
import { status } from "@grpc/grpc-js";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { createWorker } from "taskmesh/worker";
import type { TaskToRun } from "../../../src/gen/mesh/v1/external_worker_service.js";
import { RawWorker } from "../../support/raw-worker.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: TestMesh;
const workers: RawWorker[] = [];

beforeAll(async () => {
  mesh = await startMesh();
});
afterEach(() => {
  for (const worker of workers.splice(0)) worker.close();
});
afterAll(() => mesh.close(), 60_000);

function connectRawWorker(
  onTask: (task: TaskToRun, worker: RawWorker) => void = () => undefined,
): RawWorker {
  const worker = new RawWorker(mesh.addressOf("n1"), onTask);
  workers.push(worker);
  return worker;
}

const hasWelcome = (worker: RawWorker) => (): boolean =>
  worker.received.some(({ $case }) => $case === "welcome");

describe("a worker that violates the protocol", () => {
  test.each([
    ["an empty session", { session: "" }, "hello.session"],
    ["no types", { types: [] }, "hello.types"],
    ["too many slots", { slots: 1_000_000 }, "hello.slots"],
    [
      "batches of a type that it lacks",
      { batchTypes: { items: [{ type: "other", size: 2, waitMs: 0 }] } },
      "hello.batch_types",
    ],
    [
      "too many tasks in batches",
      { slots: 11, batchTypes: { items: [{ type: "any", size: 1_000, waitMs: 0 }] } },
      "a size of 1 to 909 with 11 slots",
    ],
    ["a name with a terminal escape sequence", { name: "\u001b[2J" }, "hello.name"],
  ])("is rejected for %s, with the field's name", async (_, hello, field) => {
    const worker = connectRawWorker();
    worker.hello({ types: ["any"], ...hello });

    await waitFor("the worker is rejected", () => worker.streamError !== undefined);
    expect(worker.streamError).toMatchObject({ code: status.INVALID_ARGUMENT });
    expect(worker.streamError?.details).toContain(field);
  });

  test("is rejected if it sends a message before its hello", async () => {
    const worker = connectRawWorker();
    worker.startKeepalives();

    await waitFor("the worker is rejected", () => worker.streamError !== undefined);
    expect(worker.streamError).toMatchObject({ code: status.INVALID_ARGUMENT });
  });

  test("fails its task with a readable error if the result is not valid JSON", async () => {
    const worker = connectRawWorker((task, self) =>
      self.report(task, { $case: "result", value: '{"half": ' }),
    );
    worker.hello({ types: ["garbled"] });
    await waitFor("the worker has received its welcome", hasWelcome(worker));
    worker.startKeepalives();

    const { id } = await mesh.http.submit({ type: "garbled" });

    const task = await mesh.http.waitUntilFinished(id);
    expect(task).toMatchObject({ status: "dead", error: { name: "UnusableResult" } });
  });

  test("loses its unstarted tasks on disconnect after overstating its slots", async () => {
    const assigned: TaskToRun[] = [];
    const overcommitted = connectRawWorker((task) => void assigned.push(task));
    overcommitted.hello({ types: ["slow"], slots: 1_024 });
    await waitFor("the worker has received its welcome", hasWelcome(overcommitted));
    overcommitted.startKeepalives();
    const tasks = await Promise.all(
      Array.from({ length: 50 }, () => mesh.http.submit({ type: "slow" })),
    );
    await waitFor("the worker has received every task", () => assigned.length === tasks.length);

    const handlers = { slow: () => "done" };
    const honest = createWorker({ nodes: mesh.addressOf("n2"), handlers, stopOnSignals: false });
    await honest.start();
    overcommitted.close();

    for (const { id } of tasks)
      expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ result: "done" });
    await honest.stop();
  });

  test("cannot finish another worker's task", async () => {
    let finish: (value: string) => void = () => undefined;
    const handlers = { precious: () => new Promise<string>((resolve) => (finish = resolve)) };
    const honest = createWorker({ nodes: mesh.addressOf("n2"), handlers, stopOnSignals: false });
    await honest.start();
    const { id } = await mesh.http.submit({ type: "precious" });
    await waitFor(
      "the task has started",
      async () => (await mesh.http.task(id)).startedAt !== null,
    );
    const fence = (await mesh.http.task(id)).fence ?? 0;

    const forger = connectRawWorker((task, self) =>
      self.report(task, { $case: "result", value: "1" }),
    );
    forger.hello({ types: ["forged"] });
    await waitFor("the worker has received its welcome", hasWelcome(forger));
    forger.startKeepalives();
    forger.report({ taskId: id, fence }, { $case: "result", value: '"forged"' });
    // This task's result follows the forged one on the same stream.
    const { id: ownTaskId } = await mesh.http.submit({ type: "forged" });
    await mesh.http.waitUntilFinished(ownTaskId);
    finish("real");

    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ result: "real", attempts: 1 });
    await honest.stop();
  });
});
