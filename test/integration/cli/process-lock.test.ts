// Tests the lock that guards setup. It has one holder at a time and is freed when its process dies.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { setImmediate as nextTurn } from "node:timers/promises";
import { afterEach, beforeEach, describe, expect, onTestFinished, test, vi } from "vitest";
import { waitForLock } from "../../../src/bootstrap/process-lock.mjs";
import { isAlive, startTimeOf } from "../../../src/lock/holder.mjs";

const moduleUrl = new URL("../../../src/bootstrap/process-lock.mjs", import.meta.url).href;
let folder: string;
beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-lock-"));
});
afterEach(() => rmSync(folder, { recursive: true, force: true }));

describe("a process lock", () => {
  test("has one holder at a time, and leaves no file", async () => {
    let holders = 0;
    const hold = async (): Promise<void> => {
      const lock = await waitForLock(folder, "setup", () => undefined);
      holders += 1;
      await nextTurn();
      expect(holders).toBe(1);
      holders -= 1;
      lock.release();
    };

    await Promise.all([hold(), hold(), hold()]);

    expect(readdirSync(folder)).toEqual([]);
  });

  test("is independent of a lock with another name", async () => {
    const onWait = vi.fn();

    for (const name of ["setup", "setup-python"]) await waitForLock(folder, name, onWait);

    expect(onWait).not.toHaveBeenCalled();
  });

  test("reports its holder, and is freed when that dies, even by SIGKILL", async () => {
    const script = `
      const { waitForLock } = await import(${JSON.stringify(moduleUrl)});
      await waitForLock(${JSON.stringify(folder)}, "setup", () => undefined);
      console.log("taken");
      setInterval(() => undefined, 1000);`;
    const holder = spawn(process.execPath, ["--input-type=module", "-e", script]);
    onTestFinished(() => void holder.kill("SIGKILL"));
    await once(holder.stdout, "data");
    const onWait = vi.fn(() => void holder.kill("SIGKILL"));

    await waitForLock(folder, "setup", onWait);

    expect(onWait.mock.calls).toEqual([[holder.pid]]);
    expect(readdirSync(folder)).toHaveLength(1);
  });

  test("is not held by a later process with its holder's pid", async () => {
    const startedAt = startTimeOf(process.pid) ?? "";
    writeFileSync(path.join(folder, `setup.${process.pid}.1.id.lock`), "");

    await waitForLock(folder, "setup", () => expect.unreachable());

    expect(isAlive({ pid: process.pid, startedAt })).toBe(true);
    expect(isAlive({ pid: process.pid, startedAt: `${startedAt}1` })).toBe(false);
  });
});
