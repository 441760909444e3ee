// Tests that only one process runs under a node ID. A duplicate exits or is ignored, and the mesh is unchanged.
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import { ClientPool } from "../../../../src/rpc/transport/client-pool.js";
import { identifyListener } from "../../../../src/node/api/peers/identify-listener.js";
import { RegistryKeys } from "../../../../src/platform/discovery/keys.js";
import { encodeNodeRecord, type NodeRecord } from "../../../../src/platform/discovery/records.js";
import { Registry } from "../../../../src/platform/discovery/registry.js";
import { asNodeFailure, NodeFailure } from "../../../../src/node/assembly/errors.js";
import {
  takeoverFailure,
  requireNameUnused,
  requireNoRetiredNode,
} from "../../../../src/node/assembly/other-processes.js";
import { LogWentBack } from "../../../../src/raft/index.js";
import { createLogger } from "../../../../src/platform/telemetry/logger.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";
import { waitFor } from "../../../support/wait-for.js";

let mesh: TestMesh;
let dataDir: string;
beforeAll(async () => {
  mesh = await startMesh();
});
afterAll(() => mesh.close(), 60_000);
beforeEach(() => {
  dataDir = mkdtempSync(path.join(tmpdir(), "taskmesh-second-"));
});
afterEach(() => rmSync(dataDir, { recursive: true }));

const startDuplicate = () =>
  mesh.startNode("n2", { nodes: { ...mesh.config.nodes, dataDir } }, { portOf: "n5" });

async function expectMembersUnchanged(): Promise<void> {
  const { members } = await mesh.http.cluster();
  expect(members.map(({ id, address, voter }) => ({ id, address, voter }))).toEqual(
    expect.arrayContaining(
      ["n1", "n2", "n3"].map((id) => ({ id, address: mesh.addressOf(id), voter: true })),
    ),
  );
}

test("a node with an empty directory does not start under a live node's ID", async () => {
  await expect(startDuplicate()).rejects.toThrow(
    `another process is running as n2 at ${mesh.addressOf("n2")}: stop it`,
  );
  await expectMembersUnchanged();
});

test("a node is not taken for a retired one because of the release that it reports", async () => {
  const { meshId } = await mesh.http.cluster();
  const record = { id: "n2", meshId, address: mesh.addressOf("n2"), version: "0.6.0" };
  const check = (changes: object) =>
    requireNoRetiredNode([{ ...record, ...changes } as NodeRecord], undefined);

  await expect(check({})).resolves.toBeUndefined();
  await expect(check({ address: "127.0.0.1:1" })).resolves.toBeUndefined();
});

test("a node does not start on a copy of a live node's directory", async () => {
  const original = path.join(mesh.config.nodes.dataDir, "nodes", "n2");
  const isState = (file: string): boolean => !path.basename(file).startsWith("lock");
  cpSync(original, path.join(dataDir, "nodes", "n2"), { recursive: true, filter: isState });

  await expect(startDuplicate()).rejects.toThrow("another process is running as n2");
  await expectMembersUnchanged();
});

test("a voter's messages are not redirected to an empty process that registers under its ID", async () => {
  const [voter = "", other = ""] = await mesh.followers();
  const registry = new Registry({
    mesh: "test",
    redis: { endpoint: { url: mesh.redis.url }, commandTimeoutMs: 1_000 },
    logger: createLogger({ log: { level: "silent", format: "json" } }),
  });
  await registry.start();
  const record = registry.watch.get(voter);
  if (record === undefined) throw new Error(`${voter} is not registered`);
  const address = "127.0.0.1:1";
  // Overwrites the member's record.
  const keys = new RegistryKeys("test");
  const empty = encodeNodeRecord({
    ...record,
    address,
    startedAtMs: Date.now(),
    meshId: undefined,
  });
  const stopping = new AbortController();
  const heartbeats = mesh.redis.withClient(async (redis) => {
    while (!stopping.signal.aborted) {
      if ((await redis.set(keys.node(voter), empty, "PX", 5_000, "GET")) !== empty)
        await redis.publish(keys.channel, `changed ${voter}`);
      await sleep(10);
    }
  });
  await waitFor(
    "the registry shows the new address",
    () => registry.watch.get(voter)?.address === address,
  );

  // The two remaining nodes need each other for a quorum.
  mesh.kill(other);
  await mesh.submitMany(20, { type: "note" });

  stopping.abort();
  await heartbeats;
  registry.close();
  await mesh.restart(other);
  await expectMembersUnchanged();
});

test("of two live processes with one ID, the one that started while the other was unresponsive wins", async () => {
  const [id = ""] = await mesh.followers();
  const address = mesh.addressOf(id);
  const clients = new ClientPool();
  const responder = await identifyListener(clients, address);
  clients.close();
  if (responder.kind !== "node") throw new Error(`${id} does not respond`);
  const first = { id, meshId: responder.meshId, address: "127.0.0.1:1", startedAtMs: 1 };
  const later = { ...first, address, startedAtMs: 2 };

  expect((await takeoverFailure(first, later))?.exitLine).toContain(
    `another process started as ${id} at ${address} while this one was unresponsive`,
  );
  expect(await takeoverFailure(later, first)).toBeUndefined();
  // A process that has exited or never responded leaves only its registry record.
  expect(await takeoverFailure(first, { ...later, address: "127.0.0.1:2" })).toBeUndefined();
});

test("a node whose disk was rolled back exits with one line of advice", () => {
  const failure = asNodeFailure(new LogWentBack(15, 13));

  expect(failure).toBeInstanceOf(NodeFailure);
  expect(failure).toHaveProperty("exitLine", expect.stringContaining("start with an empty one"));
});

test("a container that shares another's address detects it, but a restarted process is not blocked", async () => {
  const address = mesh.addressOf("n2");
  const clients = new ClientPool();
  const responder = await identifyListener(clients, address);
  clients.close();
  const original = {
    id: "n2",
    meshId: responder.kind === "node" ? responder.meshId : undefined,
    address,
  };

  await requireNameUnused(original, [address]);
  await expect(requireNameUnused({ ...original, hasMoved: true }, [address])).rejects.toThrow(
    `another process is running as n2 at ${address}: stop it`,
  );
});
