import { execFileSync } from "node:child_process";
import { closeSync, mkdirSync, openSync, readFileSync } from "node:fs";
import { open } from "node:fs/promises";
import path from "node:path";
import { expect, test } from "vitest";
import { nodeFileSystem } from "../../../../src/raft/storage/index.js";
import { newFolder } from "../../../support/raft/storage/support.js";

const POOL_THREADS = Number(process.env["UV_THREADPOOL_SIZE"] ?? 4);

test("a small write waits in the thread pool, so a hung disk cannot block the event loop", async () => {
  const dir = await newFolder();
  mkdirSync(dir, { recursive: true });
  const [name, fifo] = [path.join(dir, "log"), path.join(dir, "fifo")];
  const file = await nodeFileSystem.open(name, "create");
  execFileSync("mkfifo", [fifo]);
  // Each of these holds a thread until the FIFO has a writer.
  const readers = Array.from({ length: POOL_THREADS }, () => open(fifo, "r"));

  const written = file.write(Buffer.from("entry"), 0);
  const whileBlocked = readFileSync(name, "utf8");
  const writer = openSync(fifo, "r+");
  await written;
  for (const handle of [file, ...(await Promise.all(readers))]) await handle.close();
  closeSync(writer);

  expect([whileBlocked, readFileSync(name, "utf8")]).toEqual(["", "entry"]);
});
