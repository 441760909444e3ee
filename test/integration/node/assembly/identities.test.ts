// Tests identity checks. A data directory starts only as its own node in its own mesh, and a call meant for
// another mesh or node is rejected with the receiver's identity.
import { credentials, status } from "@grpc/grpc-js";
import { cp } from "node:fs/promises";
import path from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import {
  type Caller,
  identityInterceptors,
} from "../../../../src/rpc/transport/caller-identity.js";
import { ClientPool } from "../../../../src/rpc/transport/client-pool.js";
import { problemOf } from "../../../../src/rpc/transport/status.js";
import { RegistryKeys } from "../../../../src/platform/discovery/keys.js";
import { startGateway } from "../../../../src/gateway/gateway.js";
import type { GetClusterResponse } from "../../../../src/gen/mesh/v1/cluster_service.js";
import { WorkerServiceClient } from "../../../../src/gen/mesh/v1/worker_service.js";
import { RaftServiceClient } from "../../../../src/gen/raft/v1/raft.js";
import { recoverFromSurvivor } from "../../../../src/node/recovery/recovery.js";
import { PeerLinks } from "../../../../src/node/transport/peer-links.js";
import { peekIdentity, openRaftStorage, term } from "../../../../src/raft/index.js";
import { createLogger } from "../../../../src/platform/telemetry/logger.js";
import { freePorts } from "../../../support/free-ports.js";
import { TestMesh } from "../../../support/start-mesh.js";
import { waitFor } from "../../../support/wait-for.js";

const OTHER_MESH_CALLER: Caller = { mesh: "another", meshId: () => undefined };

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await TestMesh.start({ nodes: 1 });
});
afterAll(() => mesh.close());

const nodesFolder = (): string => path.join(mesh.config.nodes.dataDir, "nodes");

function clusterAs(caller: Caller | undefined): Promise<GetClusterResponse> {
  const pool = new ClientPool({ caller });
  const { cluster } = pool.clientsFor(mesh.addressOf("n1"));
  return new Promise<GetClusterResponse>((resolve, reject) => {
    cluster.getCluster({ withoutCounts: true }, (error, response) => {
      pool.close();
      if (error === null) resolve(response);
      else reject(error);
    });
  });
}

/** Resolves with the error that closes a stream. */
function errorOf(stream: NodeJS.EventEmitter): Promise<unknown> {
  return new Promise((resolve) => {
    stream.on("data", () => undefined);
    stream.on("error", resolve);
  });
}

test("a data directory does not start under another node ID", async () => {
  await cp(path.join(nodesFolder(), "n1"), path.join(nodesFolder(), "n2"), {
    recursive: true,
  });

  await expect(mesh.startNode("n2")).rejects.toMatchObject({
    name: "NodeFailure",
    message: expect.stringMatching(
      /nodes\/n2 is the data directory of node n1, not of n2: /,
    ) as string,
  });
});

test("a data directory does not start under another mesh name", async () => {
  await mesh.stopNode("n1");

  const started = mesh.startNode("n1", { mesh: "renamed" });

  await expect(started).rejects.toMatchObject({
    name: "NodeFailure",
    message: expect.stringMatching(
      /belongs to mesh test, but the config specifies mesh renamed: /,
    ) as string,
  });
  await mesh.startNode("n1");
});

test("a call for another mesh is rejected with the node's identity, but one that names no mesh is accepted", async () => {
  const rejection: unknown = await clusterAs(OTHER_MESH_CALLER).catch((error: unknown) => error);

  expect(rejection).toMatchObject({ code: status.FAILED_PRECONDITION });
  expect(problemOf(rejection)).toMatchObject({
    code: "wrong_node",
    message: "node n1 belongs to mesh test, but the caller belongs to mesh another",
  });
  expect((await clusterAs(undefined)).members).toHaveLength(1);
});

test("a call for another mesh with the same name is rejected by mesh ID", async () => {
  const sameName = { mesh: "test", meshId: () => "01ANOTHER" };

  const rejection: unknown = await clusterAs(sameName).catch((error: unknown) => error);

  expect(problemOf(rejection)?.message).toMatch(
    /with id .*, but the caller's mesh id is 01ANOTHER/,
  );
});

const recover = (folder: string) =>
  recoverFromSurvivor({ folder, redis: undefined }, "test", { nowMs: Date.now() });

test("a node of a superseded mesh learns its successor's ID", async () => {
  await mesh.stopNode("n1");
  const { meshId } = await recover(path.join(nodesFolder(), "n1"));
  const storage = await peekIdentity(path.join(nodesFolder(), "n1"));
  await mesh.startNode("n1");
  const successors: string[] = [];
  const supersededId = storage?.supersedes[0] ?? "";

  const links = new PeerLinks({
    meshId: supersededId,
    caller: { mesh: "test", meshId: () => supersededId },
    self: { nodeId: "n2", address: "127.0.0.1:1", incarnation: 0 },
    addressOf: () => mesh.addressOf("n1"),
    onUnreachable: () => undefined,
    onExited: () => undefined,
    onSuperseded: (successor) => successors.push(successor),
  });
  links.introduce(["n1"]);

  await waitFor("the successor's ID has been reported", () => successors.includes(meshId));
  links.close();
});

test("a data directory does not start after an interrupted recovery", async () => {
  await mesh.stopNode("n1");
  const dir = path.join(nodesFolder(), "n1");
  const storage = await openRaftStorage({ dir });
  await storage.supersede({ meshId: "half-way" }, term(storage.hardState.term + 1));
  await storage.close();

  await expect(mesh.startNode("n1")).rejects.toThrow(
    'n1 is incomplete because "taskmesh recover" was interrupted: run it again with --id n1',
  );

  await recover(dir);
  await mesh.startNode("n1");
  await mesh.ready(1);
});

test("Raft and worker streams for another mesh or node are rejected", async () => {
  const options = (caller: Caller, receiver: string) => ({
    interceptors: identityInterceptors(caller, receiver),
  });
  const sameMeshCaller: Caller = { mesh: "test", meshId: () => undefined };
  const insecure = credentials.createInsecure();
  const address = mesh.addressOf("n1");
  const raft = new RaftServiceClient(address, insecure, options(OTHER_MESH_CALLER, "n1"));
  const worker = new WorkerServiceClient(address, insecure, options(sameMeshCaller, "n7"));

  const errors = await Promise.all([errorOf(raft.exchange()), errorOf(worker.attach())]);

  expect(errors.map((error) => problemOf(error)?.message)).toEqual([
    "node n1 belongs to mesh test, but the caller belongs to mesh another",
    "this is node n1, but the call was for n7",
  ]);
  raft.close();
  worker.close();
});

test("a gateway reports that its addresses belong to another mesh's nodes", async () => {
  const [port = 0] = await freePorts(1);
  const { config } = mesh;
  const members = [{ id: "n1", address: mesh.addressOf("n1") }];
  const formation = JSON.stringify({ meshId: "01ANOTHER", members });
  await mesh.redis.withClient((client) =>
    client.set(new RegistryKeys("another").formation, formation),
  );
  const gateway = await startGateway({
    config: { ...config, mesh: "another", gateway: { ...config.gateway, port } },
    logger: createLogger({ log: { level: "silent", format: "json" } }),
  });

  const response = await fetch(`http://127.0.0.1:${port}/tasks`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ type: "process", data: "x" }),
  });

  expect(response.status).toBe(503);
  expect(await response.json()).toMatchObject({
    code: "wrong_node",
    detail: "not accepted: node n1 belongs to mesh test, but the caller belongs to mesh another",
  });
  await gateway.stop();
});
