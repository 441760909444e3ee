// Runs each answer of "How do I…" as printed, in its own process, against a real mesh.
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import type { Client } from "taskmesh/client";
import { startTestMesh, type TestMesh } from "taskmesh/testing";
import manifest from "../../../package.json" with { type: "json" };
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { freePorts } from "../../support/free-ports.js";
import { codeBlocks } from "./code-blocks.js";
import { ShellCommand } from "./shell-command.js";

const PAGE = "guide/how-do-i.md";
const WAIT = { timeout: 60_000 };
const [preamble, ...answers] = codeBlocks(PAGE, "js");

let mesh: TestMesh;
let client: Client;
let project: string;

beforeAll(async () => {
  buildCli();
  project = mkdtempSync(path.join(tmpdir(), "taskmesh-how-do-i-"));
  mkdirSync(path.join(project, "node_modules/.bin"), { recursive: true });
  symlinkSync(packageRoot, path.join(project, "node_modules/taskmesh"));
  symlinkSync(
    path.join(packageRoot, manifest.bin.taskmesh),
    path.join(project, "node_modules/.bin/taskmesh"),
  );
  mesh = await startTestMesh();
  client = await mesh.connect();
}, 120_000);
afterAll(async () => {
  await mesh.stop();
  rmSync(project, { recursive: true });
});

function shell(line: string, env: NodeJS.ProcessEnv = {}): ShellCommand {
  const TASKMESH_CONNECTION_STRING = `taskmesh://${mesh.nodes[0]}`;
  return new ShellCommand(line, project, { TASKMESH_CONNECTION_STRING, ...env });
}

/** Starts the answer that contains `text`, followed by `ending`. */
function run(text: string, ending = "", env: NodeJS.ProcessEnv = {}): ShellCommand {
  const answer = answers.find((code) => code.includes(text));
  if (answer === undefined) throw new Error(`${PAGE} has no block with ${text}`);
  writeFileSync(path.join(project, "answer.mjs"), [preamble, answer, ending].join("\n"));
  return shell("node answer.mjs", env);
}

test("B runs after A", async () => {
  await run("after:").expectExit();

  const [a, b] = [await client.find({ text: "first" }), await client.find({ text: "second" })];
  expect(b).toMatchObject({ status: "completed", after: [a?.id] });
});

test("a dead task is reported with its error", async () => {
  const worker = run("onDead");

  await expect.poll(() => worker.output, WAIT).toMatch(/^fail \w+ failed: attempt 1 failed/m);
});

test("the web server reports a task's progress", async () => {
  const [port] = await freePorts(1);
  const server = run("ctx.progress", "", { PORT: String(port) });
  await server.waitForOutput("\n");
  const get = (id: string) => fetch(`http://localhost:${port}/${id}`);

  await expect
    .poll(async () => (await get(server.output.trim())).json(), WAIT)
    .toEqual({ status: "completed", progress: 100 });
  expect((await get("favicon.ico")).status).toBe(404);
});

test("a task runs on the worker with its label", async () => {
  await run("labels:").waitForOutput("rendered");
});

test("a purge removes the waiting tasks of one queue", async () => {
  await client.queues.pause("mail");
  const fill = async () => {
    await client.submit("process", "due", { queue: "mail" });
    await client.submit("process", "later", { queue: "mail", delayMs: 600_000 });
  };
  const other = await client.submit("process", "other", { delayMs: 600_000 });

  await fill();
  await run("cancelMany").expectExit();
  expect(await client.find({ queue: "mail" })).toBeUndefined();

  await fill();
  await shell(codeBlocks(PAGE, "sh").join(""), {
    TASKMESH_GATEWAY_PORT: new URL(mesh.gateway).port,
  }).expectExit();
  expect(await client.find({ queue: "mail", status: ["pending", "scheduled"] })).toBeUndefined();
  expect((await client.get(other.id)).status).toBe("scheduled");
});

test("a repeated invocation of the function returns the same task", async () => {
  const invoke = "console.log((await handler({ orderId: 17 })).id);";

  const output = await run("function handler", invoke + invoke).expectExit();

  const id = (await client.find({ idempotencyKey: "order-17" }))?.id;
  expect(output).toBe(`${id}\n${id}\n`);
});
