// Tests that only one process uses a data folder, even across containers and releases.
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { readFile, rm, writeFile } from "node:fs/promises";
import path from "node:path";
import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";
import { beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { DataFolderLocked, DataFolderLost, openRaftStorage } from "../../../../src/raft/index.js";
import { buildCli, packageRoot } from "../../../support/built-cli.js";
import {
  entries,
  newFolder,
  openNew,
  withStorage,
  write,
} from "../../../support/raft/storage/support.js";
import { waitFor } from "../../../support/wait-for.js";
import {
  BUILD_TIMEOUT_MS,
  buildRelease,
  hasHistory,
  LATEST_RELEASE,
} from "../../compatibility/releases.js";

const UNSHARE_ARGS = ["--pid", "--fork", "--kill-child", "--mount-proc"];
const canUnshare = spawnSync("unshare", [...UNSHARE_ARGS, "true"]).status === 0;

/** Starts a process that opens the folder. Its `outcome` is "open" or the error. */
async function openInProcess(
  dir: string,
  { build = packageRoot, wrapper = [] as string[] } = {},
): Promise<{ child: ChildProcess; outcome: string }> {
  const module = pathToFileURL(path.join(build, "dist/raft/storage/index.js")).href;
  const script = `
    const { openRaftStorage } = await import(${JSON.stringify(module)});
    globalThis.storage = await openRaftStorage({ dir: ${JSON.stringify(dir)} })
      .catch((error) => { console.log(error.name + ": " + error.message); process.exit(1); });
    console.log("open");
    process.stdin.resume();`;
  const [program, ...args] = [...wrapper, process.execPath, "--input-type=module", "-e", script];
  const child = spawn(program, args, { stdio: ["pipe", "pipe", "inherit"] });
  onTestFinished(() => void child.kill("SIGKILL"));
  const [outcome] = (await once(createInterface({ input: child.stdout }), "line")) as [string];
  return { child, outcome };
}

async function kill(child: ChildProcess): Promise<void> {
  child.kill("SIGKILL");
  await once(child, "exit");
}

async function usedFolder(): Promise<string> {
  const dir = await newFolder();
  await openNew(dir).then((storage) => storage.close());
  return dir;
}

const expectToOpen = (dir: string) =>
  withStorage(dir, ({ identity }) => expect(identity?.serverId).toBe("a"));

describe("a data folder", () => {
  test("rejects writes and signals the loss after its lock file is replaced", async () => {
    const dir = await newFolder();
    const storage = await openNew(dir);
    await storage.write([write({ entries: entries(1, 2) })]);
    const log = path.join(dir, "log-000000000001");
    const before = await readFile(log);
    await rm(path.join(dir, "lock"));
    await writeFile(path.join(dir, "lock"), "");

    const rejection = storage.write([write({ entries: entries(3, 3) })]);

    await expect(rejection).rejects.toBeInstanceOf(DataFolderLost);
    expect(storage.lost.reason).toBeInstanceOf(DataFolderLost);
    expect(await readFile(log)).toEqual(before);
    await storage.close();
  });

  test("opens if its lock file contains text", async () => {
    const dir = await usedFolder();
    await writeFile(path.join(dir, "lock"), "process 7 on host b");

    await expectToOpen(dir);
  });

  test("detects a removed lock file even without a write", async () => {
    const dir = await newFolder();
    const storage = await openNew(dir);
    const lost = once(storage.lost, "abort");
    await rm(path.join(dir, "lock"));

    await lost;

    expect(storage.lost.reason).toBeInstanceOf(DataFolderLost);
    await storage.close();
  });
});

describe("a process", () => {
  beforeAll(buildCli, 300_000);

  test("keeps its folder while it is frozen, and releases it immediately if it is killed", async () => {
    const dir = await usedFolder();
    const { child } = await openInProcess(dir);

    child.kill("SIGSTOP");
    await expect(openRaftStorage({ dir })).rejects.toThrow(
      `in use by process ${child.pid} on host`,
    );

    await kill(child);
    await expectToOpen(dir);
  });

  test("keeps its folder after it has tried to open it a second time", async () => {
    const dir = await newFolder();
    const storage = await openNew(dir);

    await expect(openRaftStorage({ dir })).rejects.toBeInstanceOf(DataFolderLocked);

    expect((await openInProcess(dir)).outcome).toContain(`in use by process ${process.pid} on`);
    await storage.close();
    expect((await openInProcess(dir)).outcome).toBe("open");
  });

  test("is the only one to open a folder, of several that start together", async () => {
    const dir = await usedFolder();

    const started = await Promise.all([1, 2, 3, 4].map(() => openInProcess(dir)));

    expect(started.filter(({ outcome }) => outcome === "open")).toHaveLength(1);
  });

  test.skipIf(!canUnshare)(
    "in another container is locked out until the owner dies (needs `unshare --pid`, as root)",
    async () => {
      const dir = await usedFolder();
      const openInContainer = () => openInProcess(dir, { wrapper: ["unshare", ...UNSHARE_ARGS] });
      const first = await openInContainer();
      expect(first.outcome).toBe("open");

      expect((await openInContainer()).outcome).toMatch(/^DataFolderLocked: /);

      await kill(first.child);
      // The process in the container exits shortly after `unshare` does.
      await waitFor("the folder is free", async () => (await openInContainer()).outcome === "open");
    },
  );

  test.skipIf(!hasHistory)(
    "of the latest release and one of this build exclude each other (needs the git history)",
    { timeout: BUILD_TIMEOUT_MS },
    async () => {
      const build = await buildRelease(LATEST_RELEASE);
      const dir = await newFolder();
      const storage = await openNew(dir);
      expect((await openInProcess(dir, { build })).outcome).toMatch(/^DataFolderLocked: /);
      await storage.close();

      const { child, outcome } = await openInProcess(dir, { build });
      expect(outcome).toBe("open");
      await expect(openRaftStorage({ dir })).rejects.toBeInstanceOf(DataFolderLocked);

      await kill(child);
      await expectToOpen(dir);
    },
  );
});
