// Tests that only one process uses a data folder: across containers, across hosts that share a volume, and when
// the owner is frozen for longer than the lock timeout.
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { readdir, readFile, rm, utimes, writeFile } from "node:fs/promises";
import path from "node:path";
import { createInterface } from "node:readline";
import { beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { DataFolderLocked, DataFolderLost, openRaftStorage } from "../../../../src/raft/index.js";
import { nodeFileSystem } from "../../../../src/raft/storage/index.js";
import { ownHolder } from "../../../../src/lock/holder.mjs";
import { buildCli, packageRoot } from "../../../support/built-cli.js";
import {
  contents,
  entries,
  newFolder,
  openNew,
  withStorage,
  write,
} from "../../../support/raft/storage/support.js";

const RENEW_MS = 100;
const UNSHARE_ARGS = ["--pid", "--fork", "--kill-child", "--mount-proc"];
const canUnshare = spawnSync("unshare", [...UNSHARE_ARGS, "true"]).status === 0;

/** Simulates a volume whose locks are not visible to other hosts. */
const withoutKernelLock = { useKernelLock: false };

const touch = (file: string) => utimes(file, new Date(), new Date());

/** Writes the lock file of a process on another host. */
async function writeForeignLock(dir: string): Promise<string> {
  const file = path.join(dir, "lock-7-0123456789abcdef");
  const owner = { ...ownHolder(true), pid: 7, bootId: "another", host: "host-b" };
  await nodeFileSystem.createDirectory(dir);
  await writeFile(file, JSON.stringify(owner));
  return file;
}

async function ownLockFile(dir: string): Promise<string> {
  const names = await readdir(dir);
  return path.join(dir, names.find((name) => name.startsWith("lock-")) ?? "");
}

/** A process that opens the folder, then appends an entry for each line that it reads. */
class StorageProcess {
  readonly #lines: AsyncIterator<string>;
  private constructor(readonly child: ChildProcess) {
    if (child.stdout === null) throw new Error("the child has no stdout");
    this.#lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
    onTestFinished(() => void child.kill("SIGKILL"));
  }

  static start(
    dir: string,
    options: { wrapper?: readonly string[]; kernelLock?: boolean },
  ): StorageProcess {
    const module = new URL("dist/raft/storage/index.js", `file://${packageRoot}`).href;
    const script = `
      const { openRaftStorage } = await import(${JSON.stringify(module)});
      const useKernelLock = ${options.kernelLock !== false};
      const storage = await openRaftStorage({ dir: ${JSON.stringify(dir)}, useKernelLock })
        .catch((error) => { console.log(error.name + ": " + error.message); process.exit(1); });
      console.log("open");
      process.stdin.on("data", () => {
        const index = storage.lastIndex() + 1;
        const data = Buffer.from("late");
        storage.write([{ sequence: 1, entries: [{ index, term: 1, kind: "command", data }],
          messagesAfter: [] }]).then(() => console.log("written"), (error) => console.log(error.name));
      });`;
    const node = [process.execPath, "--input-type=module", "-e", script];
    const [program = "", ...args] = [...(options.wrapper ?? []), ...node];
    return new StorageProcess(spawn(program, args, { stdio: ["pipe", "pipe", "inherit"] }));
  }

  async readLine(): Promise<string> {
    const { value } = (await this.#lines.next()) as { value: string | undefined };
    return value ?? "";
  }

  async kill(): Promise<void> {
    this.child.kill("SIGKILL");
    await once(this.child, "exit");
  }
}

describe("a data folder", () => {
  test("cannot be opened while another host renews its lock, and the error names the owner", async () => {
    const dir = await newFolder();
    await openNew(dir).then((storage) => storage.close());
    const file = await writeForeignLock(dir);
    const renewal = setInterval(() => void touch(file), RENEW_MS);
    onTestFinished(() => clearInterval(renewal));

    const rejection: unknown = await openRaftStorage({ dir }).catch((error: unknown) => error);

    expect(rejection).toBeInstanceOf(DataFolderLocked);
    expect(rejection).toMatchObject({
      message: expect.stringContaining("7 on host host-b") as string,
    });
  });

  test("is taken over from another host that stopped renewing its lock", async () => {
    const dir = await newFolder();
    await openNew(dir).then((storage) => storage.close());
    const file = await writeForeignLock(dir);

    await withStorage(dir, ({ identity }) => expect(identity?.serverId).toBe("a"));

    await expect(readFile(file)).rejects.toMatchObject({ code: "ENOENT" });
  });

  test("rejects writes and signals the loss after its lock is removed", async () => {
    const dir = await newFolder();
    const storage = await openNew(dir);
    await storage.write([write({ entries: entries(1, 2) })]);
    const log = path.join(dir, "log-000000000001");
    const before = await readFile(log);
    await rm(await ownLockFile(dir));

    const rejection = storage.write([write({ entries: entries(3, 3) })]);

    await expect(rejection).rejects.toBeInstanceOf(DataFolderLost);
    expect(storage.lost.reason).toBeInstanceOf(DataFolderLost);
    expect(await readFile(log)).toEqual(before);
    await storage.close();
  });

  test("detects a removed lock even without a write", async () => {
    const dir = await newFolder();
    const storage = await openNew(dir);
    const lost = once(storage.lost, "abort");
    await rm(await ownLockFile(dir));

    await lost;

    expect(storage.lost.reason).toBeInstanceOf(DataFolderLost);
    await storage.close();
  });

  test("has lock files in the format that earlier releases read", async () => {
    const dir = await newFolder();
    const storage = await openNew(dir);
    const file = await ownLockFile(dir);

    expect(await readdir(dir)).toContain("lock");
    expect(path.basename(file)).toMatch(new RegExp(`^lock-${process.pid}-[0-9a-f]{16}$`));
    expect(Object.keys(JSON.parse(await readFile(file, "utf8")) as object)).toEqual([
      "pid",
      "startTime",
      "bootId",
      "pidNamespace",
      "host",
      "hasKernelLock",
    ]);
    await storage.close();
  });

  test("stays locked by a running process that recorded no start time", async () => {
    const dir = await newFolder();
    await openNew(dir).then((storage) => storage.close());
    const owner = { ...ownHolder(false), startTime: "" };
    await writeFile(path.join(dir, `lock-${process.pid}-0123456789abcdef`), JSON.stringify(owner));

    await expect(openRaftStorage({ dir })).rejects.toBeInstanceOf(DataFolderLocked);
  });

  test("is exclusive even without kernel locks", async () => {
    const dir = await newFolder();
    const storage = await openNew(dir, withoutKernelLock);

    await expect(openRaftStorage({ dir, ...withoutKernelLock })).rejects.toBeInstanceOf(
      DataFolderLocked,
    );
    await storage.close();
    await withStorage(dir, () => undefined, withoutKernelLock);
  });
});

describe("a process", () => {
  beforeAll(buildCli, 300_000);

  test("that was frozen writes nothing after another host takes its folder", async () => {
    const dir = await newFolder();
    await openNew(dir).then((storage) => storage.close());
    const frozen = StorageProcess.start(dir, { kernelLock: false });
    expect(await frozen.readLine()).toBe("open");
    const lock = await ownLockFile(dir);
    const owner = JSON.parse(await readFile(lock, "utf8")) as object;
    await writeFile(lock, JSON.stringify({ ...owner, bootId: "another" }));
    frozen.child.kill("SIGSTOP");
    const next = await openRaftStorage({ dir, ...withoutKernelLock });
    await next.write([write({ entries: entries(1, 2) })]);
    const written = contents(next);

    frozen.child.stdin?.write("write\n");
    frozen.child.kill("SIGCONT");

    expect(await frozen.readLine()).toBe("DataFolderLost");
    await next.close();
    expect(await withStorage(dir, contents)).toEqual(written);
  });

  test("that was killed releases its folder immediately", async () => {
    const dir = await newFolder();
    await openNew(dir).then((storage) => storage.close());
    const killed = StorageProcess.start(dir, {});
    expect(await killed.readLine()).toBe("open");
    await expect(openRaftStorage({ dir })).rejects.toMatchObject({ pid: killed.child.pid });
    const lock = await ownLockFile(dir);

    await killed.kill();

    // Keeps renewing the lock, so that the takeover cannot rely on its expiry.
    const renewal = setInterval(() => void touch(lock).catch(() => undefined), 50);
    onTestFinished(() => clearInterval(renewal));
    await withStorage(dir, ({ identity }) => expect(identity?.serverId).toBe("a"));
  });

  test.skipIf(!canUnshare)(
    "in another container is locked out until the owner dies (needs `unshare --pid`, as root)",
    async () => {
      const dir = await newFolder();
      await openNew(dir).then((storage) => storage.close());
      const first = StorageProcess.start(dir, { wrapper: ["unshare", ...UNSHARE_ARGS] });
      expect(await first.readLine()).toBe("open");
      const lock = await ownLockFile(dir);

      const second = StorageProcess.start(dir, { wrapper: ["unshare", ...UNSHARE_ARGS] });

      expect(await second.readLine()).toMatch(/^DataFolderLocked: .* in another container: stop/);
      await expect(openRaftStorage({ dir })).rejects.toThrow("in another container");
      await first.kill();
      const renewal = setInterval(() => void touch(lock).catch(() => undefined), 50);
      onTestFinished(() => clearInterval(renewal));
      // The process in the container exits shortly after `unshare` does.
      let line = "DataFolderLocked";
      while (line.startsWith("DataFolderLocked")) {
        line = await StorageProcess.start(dir, {
          wrapper: ["unshare", ...UNSHARE_ARGS],
        }).readLine();
      }
      expect(line).toBe("open");
    },
  );

  test.skipIf(!canUnshare)(
    "in another container is locked out even without kernel locks (needs `unshare --pid`, as root)",
    async () => {
      const dir = await newFolder();
      await openNew(dir).then((storage) => storage.close());
      const wrapper = ["unshare", ...UNSHARE_ARGS];
      const first = StorageProcess.start(dir, { wrapper, kernelLock: false });
      expect(await first.readLine()).toBe("open");

      const second = StorageProcess.start(dir, { wrapper, kernelLock: false });

      expect(await second.readLine()).toMatch(/^DataFolderLocked: .* in another container: stop/);
    },
  );
});
