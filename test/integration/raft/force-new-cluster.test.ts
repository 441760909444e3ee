import path from "node:path";
import { rm } from "node:fs/promises";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import {
  type BootstrapSnapshot,
  isRecoveryIncomplete,
  nodeId,
  openRaftStorage,
  type RaftStorage,
  forceNewCluster,
  summarizeStorage,
} from "../../../src/raft/index.js";
import { nodeFileSystem } from "../../../src/raft/storage/index.js";
import { InMemoryCluster, type Server } from "./in-memory-cluster.js";

let cluster: InMemoryCluster;

beforeEach(async () => {
  cluster = await InMemoryCluster.start();
});

afterEach(() => cluster.stop());

const WAIT_OPTIONS = { timeout: 20_000, interval: 10 };

async function commit(server: Server, text: string): Promise<void> {
  const proposal = server.node.propose(Buffer.from(text));
  if (proposal.kind === "refused") throw new Error(proposal.reason);
  await proposal.committed;
}

/** Commits three commands on three servers, stops them all and returns the leader's folder. */
async function survivorFolder(): Promise<string> {
  const leader = await vi.waitFor(() => cluster.leader(), WAIT_OPTIONS);
  for (const text of ["one", "two", "three"]) await commit(leader, text);
  const folder = cluster.folderOf(leader.id);
  for (const id of [...cluster.servers.keys()]) await cluster.stopServer(id);
  return folder;
}

async function withStorage<Result>(
  dir: string,
  work: (storage: RaftStorage) => Promise<Result> | Result,
): Promise<Result> {
  const storage = await openRaftStorage({ dir });
  try {
    return await work(storage);
  } finally {
    await storage.close();
  }
}

const NEW_MESH = { meshId: "another" };

/** A state whose index is far beyond the old log and exceeds 32 bits. */
function stateAt(index: number, failure?: Error): BootstrapSnapshot {
  async function* content(): AsyncGenerator<Uint8Array> {
    yield await Promise.resolve(Buffer.from("recovered"));
    if (failure !== undefined) throw failure;
  }
  return { index: 2 ** 38 + index, term: 1, content: content() };
}

describe("a server whose cluster is lost", () => {
  test("reports its membership, last index and commit index", async () => {
    const folder = await survivorFolder();

    const survivingState = await withStorage(folder, summarizeStorage);

    expect(survivingState.membership.voters.map(({ id }) => id)).toEqual(["a", "b", "c"]);
    expect(survivingState.commit).toBeLessThanOrEqual(survivingState.lastIndex);
    expect(survivingState.lastIndex).toBeGreaterThanOrEqual(4);
  });

  test("continues alone from the given state, under a new ID, and accepts commands", async () => {
    const folder = await survivorFolder();
    const id = nodeId(path.basename(folder));

    const before = await withStorage(folder, async (storage) => {
      const survivingState = summarizeStorage(storage);
      await forceNewCluster(storage, NEW_MESH, stateAt(0));
      return survivingState;
    });

    const server = await cluster.startServer(id);
    await vi.waitFor(() => expect(server.node.softState.role).toBe("leader"), WAIT_OPTIONS);
    await commit(server, "four");
    expect(server.applied).toEqual(["recovered", "four"]);
    expect(server.storage.lastIndex()).toBeGreaterThan(2 ** 38);
    expect(server.storage.identity).toMatchObject({ meshId: "another", supersedes: ["test"] });
    expect(server.node.status().membership.voters.map((member) => member.id)).toEqual([id]);
    expect(server.node.softState.term).toBeGreaterThan(before.term);
  });

  test("leaves its old cluster once recovery starts, and can repeat an interrupted recovery", async () => {
    const folder = await survivorFolder();
    const before = await withStorage(folder, summarizeStorage);
    const interrupted = withStorage(folder, (storage) =>
      forceNewCluster(storage, { meshId: "half-way" }, stateAt(0, new Error("interrupted"))),
    );
    await expect(interrupted).rejects.toThrow("interrupted");
    expect(await withStorage(folder, summarizeStorage)).toEqual(before);

    const { identity, survivingState } = await withStorage(folder, async (storage) => {
      const interruptedIdentity = storage.identity;
      expect(isRecoveryIncomplete(storage)).toBe(true);
      await forceNewCluster(storage, NEW_MESH, stateAt(1));
      expect(isRecoveryIncomplete(storage)).toBe(false);
      return { identity: interruptedIdentity, survivingState: summarizeStorage(storage) };
    });

    expect(identity?.meshId).toBe("half-way");
    expect(survivingState.membership.voters).toHaveLength(1);
    await withStorage(folder, (storage) => {
      expect(storage.identity?.supersedes).toEqual(["test", "half-way"]);
    });
  });

  test("cannot be recovered if it never had a log", async () => {
    const dir = path.join(cluster.folderOf(nodeId("a")), "new");
    const storage = await openRaftStorage({ dir, files: nodeFileSystem });
    await expect(forceNewCluster(storage, NEW_MESH, stateAt(0))).rejects.toThrow("without state");
    await storage.close();
    await rm(dir, { recursive: true });
  });
});
