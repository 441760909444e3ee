// Tests the lock that guards setup and the data directory. It has one holder at a time and is freed when its
// process dies.
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { describeHolder, tryLock, waitForLock } from "../../../src/bootstrap/process-lock.mjs";
import { isAlive, ownHolder, startTimeOf } from "../../../src/lock/holder.mjs";

const moduleUrl = new URL("../../../src/bootstrap/process-lock.mjs", import.meta.url).href;
let folder: string;
beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-lock-"));
});
afterEach(() => rmSync(folder, { recursive: true, force: true }));

const unshareFlags = ["--pid", "--fork", "--kill-child", "--mount-proc"];
const canUnshare = spawnSync("unshare", [...unshareFlags, "true"]).status === 0;

async function startLockHolder(wrapper: readonly string[] = []): Promise<ChildProcess> {
  const script = `
    const { tryLock } = await import(${JSON.stringify(moduleUrl)});
    console.log((await tryLock(${JSON.stringify(folder)}, "up")).kind);
    setInterval(() => undefined, 1000);`;
  const node = [process.execPath, "--input-type=module", "-e", script];
  const [program = "", ...args] = [...wrapper, ...node];
  const child = spawn(program, args, { stdio: ["ignore", "pipe", "inherit"] });
  const [output] = (await once(child.stdout, "data")) as [Buffer];
  expect(output.toString().trim()).toBe("taken");
  return child;
}

describe("a process lock", () => {
  test("has one holder until it is released, and reports the holder to others", async () => {
    const first = await tryLock(folder, "up");
    const second = await tryLock(folder, "up");
    expect(first.kind).toBe("taken");
    expect(second).toMatchObject({ kind: "held", by: { pid: process.pid } });

    if (first.kind === "taken") first.lock.release();

    const third = await tryLock(folder, "up");
    expect(third.kind).toBe("taken");
    if (third.kind === "taken") third.lock.release();
    expect(readdirSync(folder).filter((name) => name.endsWith(".lock"))).toEqual([]);
  });

  test("reads and writes the files of released versions", async () => {
    const { pid, startTime, bootId, pidNamespace, host } = ownHolder(false);
    const place = bootId === "" ? host : `${bootId} ${pidNamespace}`;
    const releasedFields = { pid, startedAt: startTime, place, host };
    const file = path.join(folder, `up.${pid}-0123456789ab.lock`);
    writeFileSync(file, JSON.stringify({ ...releasedFields, hasKernelLock: false }));
    expect(await tryLock(folder, "up")).toMatchObject({ kind: "held", by: { pid } });
    rmSync(file);

    const lock = await waitForLock(folder, "up", () => undefined);

    const [lockFile = "", kernelLockFile] = readdirSync(folder).sort();
    expect(lockFile).toMatch(new RegExp(`^up\\.${pid}-[0-9a-f]{12}\\.lock$`));
    expect(kernelLockFile).toBe("up.kernel-lock");
    expect(JSON.parse(readFileSync(path.join(folder, lockFile), "utf8"))).toMatchObject(
      releasedFields,
    );
    lock.release();
  });

  test("is independent of a lock with another name", async () => {
    const locks = [await tryLock(folder, "up"), await tryLock(folder, "setup")];

    expect(locks.map((lock) => lock.kind)).toEqual(["taken", "taken"]);
    for (const lock of locks) if (lock.kind === "taken") lock.lock.release();
  });

  test("is freed when its process dies, even by SIGKILL", async () => {
    const holder = await startLockHolder();
    expect(await tryLock(folder, "up")).toMatchObject({ kind: "held", by: { pid: holder.pid } });

    holder.kill("SIGKILL");
    await once(holder, "exit");

    const next = await tryLock(folder, "up");
    expect(next.kind).toBe("taken");
    if (next.kind === "taken") next.lock.release();
  });

  test.skipIf(!canUnshare)(
    "is held by a process in another container until it exits (needs `unshare --pid`, as root)",
    async () => {
      const holder = await startLockHolder(["unshare", ...unshareFlags]);
      const rejected = await tryLock(folder, "up");
      expect(rejected.kind).toBe("held");
      if (rejected.kind === "held") expect(describeHolder(rejected.by)).toContain("container");

      holder.kill("SIGKILL");

      const next = await waitForLock(folder, "up", () => undefined);
      next.release();
    },
  );

  test("is reported as lost if it is taken from a stalled process", async () => {
    const attempt = await tryLock(folder, "up");
    if (attempt.kind !== "taken") throw new Error("expected to acquire the lock in a new folder");
    for (const name of readdirSync(folder)) rmSync(path.join(folder, name));

    await expect(attempt.lock.lost).resolves.toBeUndefined();
    attempt.lock.release();
  });

  test("distinguishes a process from a later one with the same pid", () => {
    const startedAt = startTimeOf(process.pid) ?? "";

    expect(isAlive({ pid: process.pid, startedAt })).toBe(true);
    expect(isAlive({ pid: process.pid, startedAt: `${startedAt}1` })).toBe(false);
  });
});
