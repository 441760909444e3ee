// Tests how `up` handles a child that fails, crashes or does not stop.
import { existsSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { pino } from "pino";
import { afterEach, describe, expect, test, vi } from "vitest";
import { crashProblems } from "../../../src/launcher/children/process-problem.js";
import {
  type ChildSpec,
  SupervisedChild,
} from "../../../src/launcher/children/supervised-child.js";
import { isRunning } from "../../support/built-cli.js";
import { waitFor } from "../../support/wait-for.js";

const lines: string[] = [];
const logger = pino({}, { write: (line: string) => void lines.push(line) });
const children: SupervisedChild[] = [];
afterEach(() => {
  vi.useRealTimers();
  for (const child of children.splice(0)) void child.kill();
  lines.length = 0;
});

const KEEP_ALIVE = "setInterval(() => undefined, 1000)";

function childOf(script: string, overrides: Partial<ChildSpec> = {}): SupervisedChild {
  const child = new SupervisedChild(
    {
      name: "n1",
      args: ["-e", script],
      env: process.env,
      checkReadiness: () => Promise.resolve(undefined),
      readyTimeoutMs: 60_000,
      stopTimeoutMs: 10_000,
      restart: true,
      ...overrides,
    },
    logger,
  );
  children.push(child);
  return child;
}

/** Returns a script that runs until `crash` is called. Its replacements then exit immediately. */
function crashableScript(): { readonly script: string; readonly crash: () => void } {
  const file = path.join(mkdtempSync(path.join(tmpdir(), "taskmesh-child-")), "die");
  const script = `setInterval(() => {
    if (require("node:fs").existsSync(${JSON.stringify(file)})) process.exit(7);
  }, 20)`;
  return { script, crash: () => writeFileSync(file, "") };
}

describe("a supervised child", () => {
  test("that exits before it is ready fails the start with its message", async () => {
    const script = `process.send({ kind: "failed", exitLine: "the port is taken" }, () => process.exit(1))`;

    const start = childOf(script, { checkReadiness: () => Promise.resolve("not yet") }).start();

    await expect(start).rejects.toThrow("the port is taken");
  });

  test("that exits without a message is reported by name", async () => {
    const start = childOf("process.exit(3)", {
      checkReadiness: () => Promise.resolve("not yet"),
    }).start();

    await expect(start).rejects.toThrow("n1 exited before it was ready");
  });

  test("is reported from its third crash in a row until it has run for 30 s", async () => {
    vi.useFakeTimers({ toFake: ["performance"] });
    const child = childOf(KEEP_ALIVE);
    await child.start();
    const crash = async () => {
      const { pid } = child;
      process.kill(pid as number, "SIGKILL");
      await waitFor("the child restarts", () => (child.pid ?? pid) !== pid);
      return crashProblems(child);
    };

    expect([await crash(), await crash()]).toEqual([[], []]);
    expect(await crash()).toEqual([
      { part: "node", message: "its process crashed 3 times in a row; see its log" },
    ]);
    vi.advanceTimersByTime(30_001);
    expect([crashProblems(child), await crash()]).toEqual([[], []]);
  });

  test("gets its full startup timeout even if the clock changes", async () => {
    vi.useFakeTimers({ toFake: ["Date"] });
    let probes = 0;
    const readyOnThirdProbe = () => {
      vi.setSystemTime(Date.now() + 3_600_000);
      return Promise.resolve(++probes < 3 ? "starting" : undefined);
    };

    await childOf(KEEP_ALIVE, { checkReadiness: readyOnThirdProbe }).start();

    expect(probes).toBe(3);
  });

  test("that crashes is restarted, and the restart is logged", async () => {
    let probes = 0;
    const readyOnThirdProbe = () => Promise.resolve(++probes < 3 ? "starting" : undefined);
    const { script, crash } = crashableScript();
    const child = childOf(script, { checkReadiness: readyOnThirdProbe });

    await child.start();
    crash();

    await vi.waitFor(() => expect(lines.length).toBeGreaterThan(1), { timeout: 20_000 });
    expect(lines[0]).toContain("n1 exited (exit code 7); restarting it in 0.2 s");
    expect(lines[1]).toContain("restarting it in 0.4 s");
  });

  test("that crashes stays down if restarts are disabled", async () => {
    const { script, crash } = crashableScript();
    const child = childOf(script, { restart: false });

    await child.start();
    crash();

    await vi.waitFor(
      () => expect(lines.join()).toContain("n1 exited (exit code 7); not restarting it"),
      {
        timeout: 20_000,
      },
    );
  });

  test("that ignores SIGTERM is killed after the timeout", async () => {
    const file = path.join(mkdtempSync(path.join(tmpdir(), "taskmesh-child-")), "said");
    const output = (): string => (existsSync(file) ? readFileSync(file, "utf8") : "");
    const script = `
      const { appendFileSync } = require("node:fs");
      process.on("SIGTERM", () => appendFileSync(${JSON.stringify(file)}, " no"));
      appendFileSync(${JSON.stringify(file)}, String(process.pid));
      ${KEEP_ALIVE}`;
    const child = childOf(script, {
      stopTimeoutMs: 300,
      checkReadiness: () => Promise.resolve(output() === "" ? "starting" : undefined),
    });
    await child.start();
    const pid = Number(output());

    await child.stop();

    expect(output()).toBe(`${pid} no`);
    expect(isRunning(pid)).toBe(false);
    expect(lines).toEqual([]);
  });
});
