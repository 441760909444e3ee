// Tests that the Redis that `up` starts keeps its port per data directory, and that a port in use is reported.
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { startTimeOf } from "../../../src/lock/holder.mjs";
import { writeRedisInfo } from "../../../src/launcher/redis/redis-info.js";
import { chooseRedisPort } from "../../../src/launcher/mesh/ports.js";
import { freePort } from "../../support/redis-server.js";

const NO_LOG = (): void => undefined;
let folder: string;
beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-port-"));
});
afterEach(() => rmSync(folder, { recursive: true, force: true }));

/** Writes the info file that an exited Redis leaves behind. */
const recordPort = (port: number, info = { pid: 0, startedAt: "" }) =>
  writeRedisInfo(folder, { ...info, url: `redis://127.0.0.1:${port}` });

async function occupyPort(): Promise<{ port: number; free: () => void }> {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const address = server.address();
  if (address === null || typeof address === "string") throw new Error("the server has no port");
  return { port: address.port, free: () => void server.close() };
}

test("picks a port if none is recorded", async () => {
  expect(await chooseRedisPort(folder, undefined, NO_LOG)).toBeGreaterThan(1_024);
});

test("reuses the previous port unless another is configured", async () => {
  const [previous, configured] = [await freePort(), await freePort()];
  await recordPort(previous);

  expect(await chooseRedisPort(folder, undefined, NO_LOG)).toBe(previous);
  expect(await chooseRedisPort(folder, configured, NO_LOG)).toBe(configured);
});

test("reports a port that another process holds", async () => {
  const { port, free: release } = await occupyPort();
  await recordPort(port);

  const expectedError = new RegExp(
    `port ${port} on 127.0.0.1 is in use .*TASKMESH_REDIS_PORT or redis.port`,
  );
  await expect(chooseRedisPort(folder, undefined, NO_LOG)).rejects.toThrow(expectedError);
  await expect(chooseRedisPort(folder, port, NO_LOG)).rejects.toThrow(expectedError);
  release();
});

test("accepts a port held by the directory's own orphaned Redis", async () => {
  const { port, free: release } = await occupyPort();
  await recordPort(port, { pid: process.pid, startedAt: startTimeOf(process.pid) ?? "" });

  expect(await chooseRedisPort(folder, undefined, NO_LOG)).toBe(port);
  release();
});

test("picks a new port if the info file is unreadable", async () => {
  writeFileSync(path.join(folder, "redis.json"), "{half");

  expect(await chooseRedisPort(folder, undefined, NO_LOG)).toBeGreaterThan(1_024);
});
