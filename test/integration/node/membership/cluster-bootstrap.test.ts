// Tests that a bootstrapping node votes only after the registry has marked it as stateful. Otherwise it could
// lose its disk, bootstrap the same mesh again and vote twice with an empty log.
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { pino } from "pino";
import { afterEach, beforeEach, expect, test } from "vitest";
import { ClientPool } from "../../../../src/rpc/transport/client-pool.js";
import type { FormOptions } from "../../../../src/platform/discovery/registry.js";
import { RegistryKeys } from "../../../../src/platform/discovery/keys.js";
import {
  ensureMembership,
  type BootstrapOptions,
} from "../../../../src/node/membership/cluster-bootstrap.js";
import {
  logIndex,
  nodeId,
  openRaftStorage,
  type RaftStorage,
  term,
} from "../../../../src/raft/index.js";
import { RegistryHarness } from "../../platform/discovery/registry-harness.js";
import { RedisServer } from "../../../support/redis-server.js";
import { waitFor } from "../../../support/wait-for.js";

const keys = new RegistryKeys("test");
const SELF = { id: "n1", address: "127.0.0.1:50001" };

let redis: RedisServer;
let harness: RegistryHarness;
let folder: string;
let clients: ClientPool;
let logLines: string[];

beforeEach(async () => {
  logLines = [];
  redis = await RedisServer.start();
  harness = new RegistryHarness(redis.url);
  folder = await mkdtemp(path.join(tmpdir(), "taskmesh-founding-"));
  clients = new ClientPool(undefined);
});
afterEach(async () => {
  clients.close();
  await harness.close();
  await redis.stop();
  await rm(folder, { recursive: true, force: true });
});

const isMarkedStateful = (): Promise<boolean> =>
  redis.withClient(async (client) => (await client.sismember(keys.stateful, SELF.id)) === 1);

const openStorage = (): Promise<RaftStorage> => openRaftStorage({ dir: path.join(folder, "n1") });

test("a node without a log reports that all members lost their data, and joins the mesh that supersedes theirs", async () => {
  await harness.node("n2", { meshId: "lost", members: [SELF] }).then(({ writer }) => writer.stop());
  const storage = await openStorage();
  const stopping = new AbortController();

  const joining = startBootstrap(storage, undefined, stopping.signal);
  await waitFor("the node has logged how to recover the lost data", () =>
    logLines.some((line) => line.includes("--from-redis")),
  );
  const successor = { meshId: "refounded", members: [{ id: "n2", address: "127.0.0.1:1" }] };
  await harness.node("n2", { ...successor, supersedes: ["lost"] });

  await waitFor("the node has tried to contact the new mesh", () =>
    logLines.some((line) => line.includes("no connection") || line.includes("127.0.0.1:1")),
  );
  stopping.abort(new Error("enough"));
  await expect(joining).rejects.toThrow("enough");
  await storage.close();
});

/** Starts n1 with `storage` and returns its mesh id. `onFormed` runs right after the registry forms the mesh. */
async function startBootstrap(
  storage: RaftStorage,
  onFormed?: () => Promise<void>,
  signal = new AbortController().signal,
): Promise<string> {
  const { identity } = storage;
  const ownMesh = identity && { meshId: identity.meshId, members: [SELF] };
  const { registry, writer } = await harness.node("n1", ownMesh);
  const options: BootstrapOptions = {
    mesh: "test",
    ...SELF,
    expect: 1,
    voters: 3,
    registry: {
      watch: registry.watch,
      form: async (form: FormOptions) => {
        const outcome = await registry.form({ ...form, settleMs: 0 }, signal);
        await onFormed?.();
        return outcome;
      },
    },
    writer,
    storage,
    clients,
    logger: pino({}, { write: (line: string) => void logLines.push(line) }),
    signal,
  };
  return ensureMembership(options);
}

/** Bootstraps a mesh from n1, and kills Redis as soon as the mesh is formed. */
const bootstrapWithoutRedis = (storage: RaftStorage): Promise<string> =>
  startBootstrap(storage, () => redis.kill());

/** Stops the bootstrap while it waits for Redis, and returns the new mesh's id. */
async function abortBootstrap(storage: RaftStorage): Promise<string | undefined> {
  const stopped = new AbortController();
  const joined = startBootstrap(storage, () => redis.kill(), stopped.signal);
  await waitFor("the storage has an identity", () => storage.identity !== undefined);
  stopped.abort(new Error("stopped"));
  await joined.catch(() => undefined);
  await storage.close();
  logLines = [];
  return storage.identity?.meshId;
}

/** Returns which happened first: the node joined its mesh, or it logged that it is waiting for Redis. */
const joinsOrWaits = (joined: Promise<unknown>): Promise<string> =>
  Promise.race([
    joined.then(() => "belongs"),
    waitFor(
      "the node has logged that it is waiting for Redis",
      () => logLines.some((line) => line.includes("waiting for Redis")) && "waits",
    ),
  ]);

test("a bootstrapping node waits until Redis has marked it as stateful", async () => {
  const storage = await openStorage();
  const joined = bootstrapWithoutRedis(storage);

  expect(await joinsOrWaits(joined)).toBe("waits");
  await redis.restart();
  await joined;

  expect(await isMarkedStateful()).toBe(true);
  await storage.close();
});

test("a bootstrapping node that has not voted still waits after a restart", async () => {
  const before = await openStorage();
  const meshId = await abortBootstrap(before);
  const storage = await openStorage();
  const joined = startBootstrap(storage);

  expect(await joinsOrWaits(joined)).toBe("waits");
  await redis.restart();

  expect(await joined).toBe(meshId);
  expect(await isMarkedStateful()).toBe(true);
  await storage.close();
});

test("a node that has voted starts without Redis", async () => {
  const storage = await openStorage();
  await startBootstrap(storage);
  const hardState = { term: term(1), vote: nodeId("n1"), commit: logIndex(0) };
  await storage.write([
    { sequence: 1, hardState, entries: [], snapshotChunk: undefined, messagesAfter: [] },
  ]);
  await redis.kill();

  expect(await startBootstrap(storage)).toBe(storage.identity?.meshId);
  await storage.close();
});
