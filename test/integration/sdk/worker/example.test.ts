// Tests the worker examples in the documentation.
import { type ChildProcessByStdio, spawn } from "node:child_process";
import type { Readable } from "node:stream";
import { fileURLToPath } from "node:url";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { waitForExit } from "../../../support/built-cli.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh({ nodes: 1 });
});
afterAll(() => mesh.close(), 60_000);

/** Runs an example unmodified. Resolves on its first output. */
async function startExample(
  example: string,
): Promise<ChildProcessByStdio<null, Readable, Readable>> {
  const file = fileURLToPath(new URL(`../../../../docs/examples/${example}`, import.meta.url));
  const program = spawn(process.execPath, [file], {
    env: { ...process.env, TASKMESH_NODES: mesh.addressOf("n1") },
    stdio: ["ignore", "pipe", "pipe"],
  });
  onTestFinished(() => void program.kill("SIGKILL"));
  await new Promise((resolve) => program.stdout.once("data", resolve));
  return program;
}

test("the example worker counts words and shuts down cleanly on SIGTERM", async () => {
  const program = await startExample("word-worker.mjs");
  const exited = waitForExit(program);

  const data = { text: "To be or not to be" };
  const { id } = await mesh.http.submit({ type: "count-words", data });
  expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
    result: { words: 6, different: 4 },
  });

  program.kill("SIGTERM");
  expect(await exited).toMatchObject({ stderr: "" });
  expect(program.signalCode).toBe("SIGTERM");
});

test("the example worker that uses the protocol directly runs tasks", async () => {
  await startExample("protocol-worker.mjs");

  const tasks = await Promise.all(
    Array.from({ length: 20 }, () => mesh.http.submit({ type: "upper", data: "hello" })),
  );

  for (const { id } of tasks) {
    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
      result: { upper: "HELLO" },
      attempts: 1,
    });
  }
});
