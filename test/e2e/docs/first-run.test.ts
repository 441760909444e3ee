// Follows the first run with the page's own commands, each server in a terminal. Only the ports differ.
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { packageRoot, plainEnvironment } from "../../support/built-cli.js";
import { freePorts } from "../../support/free-ports.js";
import { hasPseudoTerminals, PseudoTerminal } from "../../support/pseudo-terminal.js";
import { codeBlocks } from "./code-blocks.js";
import { ShellCommand } from "./shell-command.js";

const PAGE = "guide/first-run.md";
const DEFAULT_PORTS = ["6379", "5000", "50051", "50052", "50053"];
const POLL = { timeout: 60_000, interval: 250 };

const hasTools = ["redis-server", "redis-cli", "curl", "grpcurl"].every(
  (tool) => spawnSync(tool, ["--version"]).status === 0,
);

/** Matches printed output, in which "…" is any text. The leader varies. */
function patternOf(output: string): RegExp {
  const literal = output.replace(/[.*+?^${}()|[\]\\]/g, "\\$&");
  return new RegExp(literal.replace(/"leader":.*/, "").replaceAll("…", ".*"));
}

/** The IDs of the tasks that the terminals have logged with this message, sorted. */
function loggedIds(terminals: readonly PseudoTerminal[], message: string): string[] {
  const line = new RegExp(`${message}.*"taskId":"(\\w+)"`, "g");
  return terminals
    .flatMap(({ text }) => Array.from(text.matchAll(line), ([, id = ""]) => id))
    .sort();
}

/** A directory in which `npx taskmesh` runs this build. */
function createProject(): string {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-first-run-"));
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }));
  const bin = path.join(folder, "node_modules/.bin");
  mkdirSync(bin, { recursive: true });
  symlinkSync(path.join(packageRoot, "src/bootstrap/taskmesh.mjs"), path.join(bin, "taskmesh"));
  return folder;
}

const options = { timeout: 300_000, skip: !hasPseudoTerminals || !hasTools };

test("the first run works as printed (needs grpcurl)", options, async () => {
  const folder = createProject();
  const ports = await freePorts(DEFAULT_PORTS.length);
  // Without TASKMESH_DATA, the nodes would open the data of this clone if it has any.
  const env = { TASKMESH_GATEWAY_PORT: String(ports[1]), TASKMESH_DATA: ".taskmesh" };
  const blocks = (language: string) =>
    codeBlocks(PAGE, language).map((block) =>
      block
        .replaceAll("redis-cli", "redis-cli -p 6379 --no-raw")
        .replace(/\b\d+\b/g, (number) => String(ports[DEFAULT_PORTS.indexOf(number)] ?? number))
        .trimEnd(),
    );
  const run = (line: string) => new ShellCommand(line, folder, env).expectExit();
  const openTerminal = (line = "") => {
    const screen = { env: plainEnvironment(env), columns: 250, rows: 200 };
    const terminal = new PseudoTerminal(["sh", "-c", `cd "$0" && ${line}`, folder], screen);
    onTestFinished(async () => {
      terminal.type("\u0003");
      await terminal.exited;
    });
    return terminal;
  };
  const sessions = blocks("console");
  const followSession = async () => {
    for (const step of (sessions.shift() ?? "").split(/^\$ /m).slice(1)) {
      const [line = "", ...output] = step.trimEnd().split("\n");
      await expect.poll(() => run(line), POLL).toMatch(patternOf(output.join("\n")));
    }
  };
  const [start = "", submit = "", kill = "", ...otherBlocks] = blocks("sh");
  const submittedIds = async (script: string) =>
    Array.from((await run(script)).matchAll(/^\{"id":"(\w+)"/gm), ([, id = ""]) => id).sort();

  // Start the processes.
  const [redis, gateway, ...nodeLines] = start.split("\n");
  await openTerminal(redis).waitForText("Ready to accept connections");
  openTerminal(gateway);
  const nodes = nodeLines.map((line) => openTerminal(line));
  const screens = () => nodes.map(({ text }) => text).join("\n");
  await expect.poll(screens, POLL).toContain("leading the mesh");
  await followSession();

  // Submit 20 tasks, and call a node with grpcurl.
  const first = await submittedIds(submit);
  const [status = "", submitAndKill = ""] = kill.split("\n");
  const table = await run(status);
  expect(first).toHaveLength(20);
  await expect.poll(() => loggedIds(nodes, "task completed on"), POLL).toEqual(first);
  expect(loggedIds(nodes, "task assigned to")).toEqual(first);
  await followSession();
  await followSession();

  // Kill the leader.
  const [, number = "", pid = "none"] = /^n(\d) .* leader .* (\d+)$/m.exec(table) ?? [];
  const second = await submittedIds(submit.replace(/.*$/, submitAndKill.replace("PID", pid)));
  await expect.poll(screens, POLL).toContain(`task moved from n${number} to`);
  const restarted = openTerminal(nodeLines[Number(number) - 1]);
  await expect
    .poll(() => loggedIds(nodes, "task completed on"), POLL)
    .toEqual(expect.arrayContaining(loggedIds(nodes, "task moved from")));
  expect(second).toEqual(expect.arrayContaining(loggedIds(nodes, "task moved from")));
  for (const [, message = ""] of blocks("text")
    .join("\n")
    .matchAll(/\] (.*?) \{/g)) {
    expect(screens()).toMatch(new RegExp(message.replace(/n\d/g, "n\\d")));
  }

  // The restarted node does not log the tasks that it replays.
  await expect.poll(() => restarted.text, POLL).toContain("leaderId");
  await run(`${status} --wait-ready`);
  expect(loggedIds([restarted], "task")).toEqual([]);

  expect([...otherBlocks, ...sessions]).toEqual([]);
});
