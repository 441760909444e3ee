// One task waits through several deploys. Each build replays the errors that all earlier ones have stored.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { build } from "rolldown";
import { startTestMesh } from "taskmesh/testing";
import { expect, onTestFinished, test } from "vitest";
import { packageRoot } from "../../support/built-cli.js";
import { waitFor } from "../../support/wait-for.js";

const DEPLOYS = [
  { minify: false, external: [/^taskmesh/] },
  { minify: true, external: [/^@opentelemetry/] },
  { minify: true, external: [/^taskmesh/] },
];

const PROGRAM = `
import * as sdk from "taskmesh/worker";

class CardDeclined extends Error {
  constructor() {
    super("declined");
    this.name = new.target.name;
  }
}
sdk.registerErrors({ CardDeclined });

const order = sdk.workflow(async (_, ctx) => {
  const caught = [];
  const expectError = (type, call) => call.catch((error) => {
    if (!(error instanceof type)) throw error;
    caught.push(error.name);
  });
  for (let round = 0; round < ${DEPLOYS.length}; round += 1) {
    if (round > 0) await ctx.waitForEvent("deploy " + round);
    const step = (name, fn, timeoutMs) => ctx.step(name + round, fn, { maxAttempts: 1, timeoutMs });
    await expectError(CardDeclined, step("charge", () => Promise.reject(new CardDeclined())));
    await expectError(sdk.StepTimeoutError, step("slow", () => new Promise(() => {}), 1));
    await expectError(sdk.NonRetryableError, step("check", fail));
    await expectError(sdk.ChildFailedError, ctx.invoke("fail", round));
  }
  return caught;
});
function fail() {
  throw new sdk.NonRetryableError("sold out");
}
await sdk.createWorker({ nodes: process.argv.slice(2), handlers: { order, fail }, log() {} }).start();
`;

test("a waiting task keeps the classes of its errors through minified deploys", async () => {
  const mesh = await startTestMesh({ acceptUnknownTypes: true });
  onTestFinished(() => mesh.stop());
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-minified-"));
  onTestFinished(() => rmSync(folder, { recursive: true }));
  mkdirSync(path.join(folder, "node_modules"));
  symlinkSync(packageRoot, path.join(folder, "node_modules/taskmesh"));
  const [input, file] = [path.join(folder, "main.mjs"), path.join(folder, "bundle.mjs")];
  writeFileSync(input, PROGRAM);
  const client = await mesh.connect({ timeoutMs: 60_000 });
  const { id } = await client.submit("order", null, { maxAttempts: 1 });

  for (const [round, { minify, external }] of DEPLOYS.entries()) {
    const output = { file, minify, codeSplitting: false };
    await build({ input, external, platform: "node", logLevel: "silent", output });
    expect(/class CardDeclined|CardDeclined ?= ?class/.test(readFileSync(file, "utf8"))).toBe(
      !minify,
    );
    const worker = spawn(process.execPath, [file, ...mesh.nodes], { stdio: "inherit" });
    onTestFinished(() => void worker.kill("SIGKILL"));
    await client.sendEvent(id, `deploy ${round}`, null);
    const { error } = await waitFor(
      "the task waits for the next deploy, or has finished",
      async () => {
        const task = await client.get(id);
        const isWaiting = task.suspension?.events.includes(`deploy ${round + 1}`) === true;
        return (isWaiting || task.finishedAt !== null) && task;
      },
    );
    expect(error).toBeNull();
    worker.kill();
    await once(worker, "exit");
  }

  const names = ["CardDeclined", "StepTimeoutError", "NonRetryableError", "ChildFailedError"];
  expect((await client.get(id)).result).toEqual(DEPLOYS.flatMap(() => names));
}, 120_000);
