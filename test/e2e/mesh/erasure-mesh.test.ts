// Tests that deleted tasks leave the disks, by searching the bytes of every file of the nodes and of Redis.
import { readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { Redis } from "ioredis";
import { afterAll, beforeAll, expect, test } from "vitest";
import type { CompactionJson } from "../../../src/contract/resources/cluster.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { variableWrite } from "../../support/variables.js";
import { waitFor } from "../../support/wait-for.js";

const NODES = ["n1", "n2", "n3"];
const EVERYWHERE = [...NODES, "redis"];
const KEPT = "grace@example.com";

let mesh: TestMesh;
let redis: Redis;
let redisFolder: string;
let keptId: string;

beforeAll(async () => {
  // One voter and two learners.
  mesh = await startMesh({ membership: { voters: 1 } });
  redis = new Redis(mesh.redis.url);
  // Compression could hide text from the search.
  await redis.config("SET", "rdbcompression", "no");
  [, redisFolder = ""] = await redis.config("GET", "dir");
  keptId = await submitDelayed({ to: KEPT });
});

afterAll(async () => {
  redis.disconnect();
  await mesh.close();
});

function holdersOf(text: string): string[] {
  return EVERYWHERE.filter((id) => {
    const folder = id === "redis" ? redisFolder : path.join(mesh.config.nodes.dataDir, "nodes", id);
    return readdirSync(folder, { recursive: true, withFileTypes: true }).some(
      (file) => file.isFile() && readFileSync(path.join(file.parentPath, file.name)).includes(text),
    );
  });
}

async function submitDelayed(data: object, fields: object = {}): Promise<string> {
  const task = { type: "note", data, delayMs: 3_600_000, ...fields };
  return (await mesh.http.expectOk<{ id: string }>("POST", "/tasks", task)).id;
}

/** Puts the text in task data, a key, stored responses, variables, a notice, and every log and snapshot. */
async function spread(text: string): Promise<void> {
  const taskId = await submitDelayed({ to: text }, { uniqueKey: text });
  const largeId = await submitDelayed({ to: text, body: "x".repeat(2_000) });
  const changes = [
    { taskId, key: "owned", value: text },
    { key: "expired", value: text, ttlMs: 1 },
  ];
  for (const id of [taskId, largeId]) await mesh.http.expectOk("DELETE", `/tasks/${id}`);
  const request = {
    name: "default",
    selectors: [],
    write: variableWrite({ changes, notices: [text] }),
  };
  const { queues } = mesh.at(await mesh.leader());
  expect(await new Promise((resolve) => queues.writeVariables(request, resolve))).toBeNull();
  for (const { raft } of mesh.nodes.values()) await raft.takeSnapshot();
  await waitFor("every disk holds the text", () => holdersOf(text).length === EVERYWHERE.length);
}

async function deleteMatching(q: string): Promise<void> {
  const body = { action: "delete", filter: { q } };
  expect(await mesh.http.expectOk("POST", "/tasks/actions", body)).toMatchObject({ count: 2 });
}

const compact = (): Promise<CompactionJson> => mesh.http.expectOk("POST", "/cluster/compact");

test("compaction erases every copy, and names a member that is down", async () => {
  const text = "ada@example.com";
  await spread(text);
  const stopped = await mesh.follower();
  mesh.kill(stopped);
  await mesh.waitForKilledNodes();
  await deleteMatching(text);
  expect(holdersOf(text)).toEqual(EVERYWHERE);

  const { done, members } = await compact();
  expect([done, members.filter((one) => !one.done).map(({ id }) => id)]).toEqual([
    false,
    [stopped],
  ]);
  expect(holdersOf(text)).toEqual([stopped]);

  await mesh.restart(stopped);
  await mesh.ready(NODES.length);
  expect(await compact()).toMatchObject({ done: true, redisRewritten: true });
  expect([holdersOf(text), holdersOf(KEPT)]).toEqual([[], EVERYWHERE]);
});

test("an idle mesh erases what was deleted before it restarted, and keeps the rest", async () => {
  const text = "alan@example.com";
  await spread(text);
  await deleteMatching(text);
  await Promise.all(NODES.map((id) => mesh.stopNode(id)));
  expect(holdersOf(text)).toEqual(EVERYWHERE);

  const retention = { ...mesh.config.retention, eraseWithinMs: 2_000 };
  await Promise.all(NODES.map((id) => mesh.startNode(id, { retention })));
  await waitFor("no disk holds the text", () => holdersOf(text).length === 0);

  await mesh.wipeRedis();
  const kept = await waitFor("Redis is rebuilt", () => mesh.http.task(keptId));
  expect(kept).toMatchObject({ status: "scheduled", data: { to: KEPT } });
  expect(await mesh.contradictions()).toEqual([]);
});
