// An application's worker that handles a type with the name of a built-in example.
import { connect, defineTasks, task } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";
import { expect, onTestFinished, test } from "vitest";
import { BUILTIN_TYPE_NAMES } from "../../../src/contract/input/identifiers.js";
import { BUILTIN_TYPES } from "../../../src/worker/attempts/executor/handler-registry.js";
import { startMesh } from "../../support/start-mesh.js";

test("the list of names covers every built-in type", () => {
  expect(BUILTIN_TYPE_NAMES).toEqual([...BUILTIN_TYPES.keys()]);
});

test("without built-in types, tasks wait for the application's worker", async () => {
  const mesh = await startMesh({
    nodes: 1,
    worker: { builtinTypes: false },
    tasks: { acceptUnknownTypes: true },
  });
  onTestFinished(() => mesh.close());
  expect(await mesh.http.workers()).toMatchObject([
    { types: expect.not.arrayContaining(["process"]) as unknown },
  ]);
  const { id } = await mesh.http.submit({ type: "process" });

  const worker = createWorker({
    nodes: mesh.addressOf("n1"),
    stopOnSignals: false,
    handlers: { process: () => "from the application" },
  });
  onTestFinished(() => worker.stop());
  await worker.start();

  expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ result: "from the application" });
});

test("a built-in never runs a type that a client declares", async () => {
  const mesh = await startMesh({ nodes: 1 });
  onTestFinished(() => mesh.close());
  const nodes = mesh.addressOf("n1");
  const client = await connect({ nodes, tasks: defineTasks({ process: task() }) });
  onTestFinished(() => client.close());
  const own = await client.submit("process", "order");
  await mesh.http.waitUntilFinished(
    (await mesh.http.submit({ type: "sleep", data: { ms: 1 } })).id,
  );

  const worker = createWorker({
    nodes,
    stopOnSignals: false,
    handlers: { process: () => "from the application" },
  });
  onTestFinished(() => worker.stop());
  await worker.start();

  expect(await own.result()).toBe("from the application");
});
