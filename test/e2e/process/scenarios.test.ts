// Runs scenarios through the CLI, and checks their figures, verdict and cleanup.
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import {
  buildCli,
  cli,
  cliEntry,
  type ProcessResult,
  isRunning,
  plainEnvironment,
  startCli,
} from "../../support/built-cli.js";
import { descendantsOf } from "../../support/process-tree.js";
import { hasPseudoTerminals, PseudoTerminal } from "../../support/pseudo-terminal.js";
import { waitFor } from "../../support/wait-for.js";

interface Report {
  readonly scenario: string;
  readonly held: boolean;
  readonly figures: Readonly<Record<string, number>>;
  readonly promises: readonly { readonly promise: string; readonly held: boolean }[];
}

/** Scenarios create their folders here, so that leftovers can be detected. */
const tempFolder = mkdtempSync(path.join(tmpdir(), "taskmesh-scenarios-"));
const env = { TMPDIR: tempFolder };

beforeAll(() => buildCli(), 120_000);
afterAll(() => rmSync(tempFolder, { recursive: true, force: true }));
afterEach(() => expect(readdirSync(tempFolder)).toEqual([]));

function reportOf({ code, stdout, stderr }: ProcessResult): Report {
  if (code !== 0) throw new Error(`exit code ${String(code)}: ${stderr}${stdout}`);
  return JSON.parse(stdout) as Report;
}

/** Presses Enter, and returns the output up to the next prompt. */
function continueToNextPause(terminal: PseudoTerminal): Promise<string> {
  const start = terminal.rawOutput.length;
  terminal.type("\r");
  return waitFor("the scenario pauses again", () => {
    const output = terminal.rawOutput.slice(start);
    return output.includes("Enter to continue") && output;
  });
}

describe("taskmesh scenario", { timeout: 120_000 }, () => {
  test("kill-worker reports how quickly a killed node's tasks are reassigned", async () => {
    // The first batch finishes before the kill, as longer tasks do on a busy machine.
    const sizes = ["--tasks", "12", "--task-ms", "1"];
    const result = await cli(["scenario", "kill-worker", ...sizes, "--json"], env);

    const { scenario, held, figures, promises } = reportOf(result);
    expect([scenario, held]).toEqual(["kill-worker", true]);
    const batches = result.stderr.split("another batch is submitted").length;
    expect(batches).toBeGreaterThan(1);
    expect(figures).toMatchObject({ tasks: 12 * batches, lostTasks: expect.any(Number) as number });
    expect(figures["lostTasks"]).toBeGreaterThan(0);
    expect(figures["redistributedMaxMs"]).toBeGreaterThan(0);
    expect(promises.length).toBeGreaterThan(2);
    expect(result.stderr).toMatch(/kill -9 n\d, which runs \d+ of them/);
  });

  test("freeze-worker shows that only a freeze longer than the lease moves tasks", async () => {
    const { figures } = reportOf(await cli(["scenario", "freeze-worker", "--json"], env));

    expect(figures["restartedTasks"]).toBe(0);
    expect(figures["movedTasks"]).toBeGreaterThan(0);
  });

  test("partition also passes with TLS and tokens", async () => {
    const result = await cli(["scenario", "partition", "--secured", "--for", "2s", "--json"], env);

    const { held, promises } = reportOf(result);
    expect([held, promises.filter((one) => !one.held)]).toEqual([true, []]);
  });

  test("priority shows that high-priority tasks overtake, in FIFO order within each priority", async () => {
    const { held, figures } = reportOf(
      await cli(["scenario", "priority", "--tasks", "24", "--json"], env),
    );

    expect(held).toBe(true);
    expect(figures).toMatchObject({ normalTasks: 18, highTasks: 6 });
    expect(figures["overtakenTasks"]).toBeGreaterThan(0);
  });

  test.skipIf(!hasPseudoTerminals)(
    "shows each node's tasks, and with --pause waits for Enter at each step (needs the `script` command)",
    async () => {
      const sizes = ["--tasks", "4", "--task-ms", "1000"];
      const command = [process.execPath, cliEntry, "scenario", "kill-worker", "--pause", ...sizes];
      const options = { env: plainEnvironment(env), columns: 120, rows: 60 };
      const terminal = new PseudoTerminal(command, options);
      try {
        const first = await terminal.waitForText(
          /next: 4 tasks are submitted[^]*Enter to continue/,
        );
        const url = /curl -s '(\S+)'/.exec(first)?.[1] ?? "";
        expect((await fetch(url)).status).toBe(200);
        await terminal.waitForText(/^ +n1 +(leader|follower) +·+ runs 0$/m);

        terminal.type("\r");
        await terminal.waitForText(/next: kill -9 n\d[^]*Enter to continue/);
        // The tasks finish during the pause, so the scenario submits new ones when it continues.
        await terminal.waitForText(/\b([1-9]\d*)\/\1 tasks finished/);
        expect(await continueToNextPause(terminal)).toMatch(
          /another batch is submitted[^]*next: kill -9 n\d/,
        );
        // On a busy machine, that batch can finish during its pause too.
        while ((await continueToNextPause(terminal)).includes("another batch is submitted"));
        await terminal.waitForText(/every task has finished[^]*Enter to continue/);
        terminal.type("\r");

        expect(await terminal.exited).toBe(0);
      } finally {
        await terminal.close();
      }
    },
  );

  test("--pause is rejected without a terminal", async () => {
    const { code, stderr } = await cli(["scenario", "priority", "--pause"], env);

    expect([code, stderr]).toEqual([2, "taskmesh: --pause waits for Enter: it needs a terminal\n"]);
  });

  test("stops all its child processes on SIGINT", async () => {
    const child = startCli(["scenario", "kill-worker", "--task-ms", "60000", "--json"], env);
    let output = "";
    child.stderr?.on("data", (chunk: Buffer) => (output += chunk.toString()));
    const code = new Promise<number | null>((resolve) => child.once("close", resolve));
    await waitFor("a node is killed", () => output.includes("kill -9"), 90_000);
    const descendants = descendantsOf(child.pid ?? 0).map(({ pid }) => pid);
    expect(descendants.length).toBeGreaterThan(3);

    child.kill("SIGINT");

    expect(await code).toBe(1);
    expect(output).toContain("taskmesh: stopped before the scenario was over");
    expect(descendants.filter(isRunning)).toEqual([]);
  });

  test.each([
    [["scenario"], "no scenario was specified: expected one of kill-worker, "],
    [["scenario", "kill-all"], "unknown scenario kill-all: expected one of kill-worker, "],
    [["scenario", "kill-worker", "--tasks", "0"], "--tasks 0: expected an integer from 1 to "],
  ])("%j prints one line and exits with code 2", async (args, line) => {
    const { code, stdout, stderr } = await cli(args);

    expect([code, stdout]).toEqual([2, ""]);
    expect(stderr).toContain(`taskmesh: ${line}`);
    expect(stderr.trimEnd().split("\n")).toHaveLength(1);
  });

  test("reports a missing Redis server in one line", async () => {
    const missing = { ...env, TASKMESH_REDIS_SERVER: "/nowhere/redis-server" };
    const { code, stderr } = await cli(["scenario", "kill-worker"], missing);

    expect(code).toBe(1);
    expect(stderr).toBe(
      "taskmesh: TASKMESH_REDIS_SERVER = /nowhere/redis-server: no such program; correct or unset it\n",
    );
  });
});
