// Tests log compaction combined with total Redis data loss. Every acknowledged task must still complete exactly
// once.
import { readdirSync, statSync } from "node:fs";
import path from "node:path";
import { afterEach, describe, expect, test } from "vitest";
import { type Task, TaskStatus } from "../../../src/gen/mesh/v1/task.js";
import type { GetTaskResponse } from "../../../src/gen/mesh/v1/task_service.js";
import { COMPACTING } from "../../support/compacting.js";
import { expectCompletedOnce, submitLoad } from "../../support/mesh-load.js";
import { stateOf } from "../../support/queue-fixtures.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const WAIT_LIMIT_MS = 180_000;

let mesh: TestMesh;
afterEach(() => mesh.close(), 60_000);

function filesOf(id: string): string[] {
  return readdirSync(path.join(mesh.config.nodes.dataDir, "nodes", id));
}

/** Waits until each node has a snapshot and has deleted its first log segment. */
async function waitForCompaction(...ids: readonly string[]): Promise<void> {
  for (const id of ids) {
    await waitFor(
      `${id} has compacted its log: ${filesOf(id).join(" ")}`,
      () => {
        const files = filesOf(id);
        return (
          !files.includes("log-000000000001") && files.some((name) => name.startsWith("snapshot-"))
        );
      },
      WAIT_LIMIT_MS,
    );
  }
}

/** Submits tasks that are slow enough to build a backlog. */
async function submitSlowTasks(count: number, queue: string): Promise<Set<string>> {
  const ids = await submitLoad(mesh.http, { count, queue, type: "hold", data: { ms: 70 } });
  return new Set(ids);
}

/** Reads a task from one node, waiting up to `waitMs` for it to finish. */
async function getTaskAt(node: string, id: string, waitMs: number): Promise<Task> {
  const { tasks } = mesh.at(node);
  const request = { id, waitMs, linearizable: false, minIndex: 0 };
  const { task } = await new Promise<GetTaskResponse>((resolve, reject) => {
    tasks.getTask(request, (error, response) => {
      if (error === null) resolve(response);
      else reject(error);
    });
  });
  if (task === undefined) throw new Error(`no task ${id}`);
  return task;
}

/** Counts how many times each task's handler ran to completion. */
function completionCounts(ids: ReadonlySet<string>): Map<string, number> {
  const counts = new Map<string, number>();
  for (const { event, id } of mesh.journal.lines()) {
    if (event === "ended" && ids.has(id)) counts.set(id, (counts.get(id) ?? 0) + 1);
  }
  return counts;
}

async function expectAllCompletedOnce(ids: ReadonlySet<string>): Promise<void> {
  // The timeout applies to a stall. How long the whole backlog takes depends on the machine.
  for (let done = 0; done < ids.size; done = completionCounts(ids).size) {
    const hasProgressed = () => completionCounts(ids).size > done;
    await waitFor(`more than ${done} of ${ids.size} have completed`, hasProgressed, WAIT_LIMIT_MS);
  }
  await waitFor("Redis shows nothing unfinished", async () => {
    const { pending, running, scheduled } = await mesh.http.counts();
    return pending + running + scheduled === 0;
  });
  // A handler may finish twice only if the mesh had abandoned the earlier attempt.
  for (const [id, count] of completionCounts(ids)) {
    if (count === 1) continue;
    const { history } = await mesh.http.task(id);
    const [last, ...earlier] = mesh.journal
      .of(id, "ended")
      .map(({ fence }) => fence)
      .sort((a, b) => b - a);
    expect(history.find(({ fence }) => fence === last)?.outcome).toBe("completed");
    const abandoned = history.filter(({ outcome }) => outcome !== "completed");
    expect(abandoned.map(({ fence }) => fence)).toEqual(expect.arrayContaining(earlier));
  }
}

describe("a mesh whose log is compacted", { timeout: 400_000 }, () => {
  test("completes every task once although Redis is wiped twice, and again while all nodes restart", async () => {
    mesh = await startMesh({ raft: COMPACTING, worker: { concurrency: 3 } });
    const ids = await submitSlowTasks(1_200, "wiped");
    await waitForCompaction("n1", "n2", "n3");
    expect(completionCounts(ids).size).toBeLessThan(ids.size);

    for (let wipes = 0; wipes < 2; wipes += 1) {
      await mesh.redis.restartEmpty();
      const threshold = completionCounts(ids).size + (ids.size - completionCounts(ids).size) / 4;
      await waitFor(
        "more tasks have completed since Redis lost its data",
        () => completionCounts(ids).size > threshold,
        WAIT_LIMIT_MS,
      );
    }
    const delayed = await mesh.http.submit({ type: "hold", data: { ms: 1 }, delayMs: 3_000 });
    await Promise.all(["n1", "n2", "n3"].map((id) => mesh.stopNode(id)));
    expect(completionCounts(ids).size).toBeLessThan(ids.size);
    await mesh.redis.restartEmpty();
    await Promise.all(["n1", "n2", "n3"].map((id) => mesh.startNode(id)));

    await expectAllCompletedOnce(new Set([...ids, delayed.id]));
  });

  test("sends a snapshot to a lagging follower, which can then lead and restore Redis", async () => {
    mesh = await startMesh({ raft: COMPACTING, worker: { concurrency: 3 } });
    const follower = await mesh.follower();
    await mesh.stopNode(follower);
    const others = ["n1", "n2", "n3"].filter((id) => id !== follower);
    const ids = await submitSlowTasks(1_200, "away");
    await waitForCompaction(...others);

    await mesh.startNode(follower);
    await mesh.startNode("n4");
    await waitForCompaction(follower, "n4");
    await waitFor("the follower and the new node have completed tasks", async () => {
      const workers = await mesh.http.workers();
      return [follower, "n4"].every(
        (one) => (workers.find(({ id }) => id === one)?.completed ?? 0) > 0,
      );
    });
    await waitFor("the follower is the leader", async () => {
      await mesh.http.call("POST", "/cluster/transfer", { to: follower });
      return (await mesh.leader()) === follower;
    });
    await mesh.redis.restartEmpty();

    await expectAllCompletedOnce(ids);
  });

  test("resolves a wait on a follower when an installed snapshot covers the task's finish", async () => {
    mesh = await startMesh({ raft: COMPACTING });
    const follower = await mesh.follower();
    const others = ["n1", "n2", "n3"].filter((id) => id !== follower);
    // The wait limit exceeds the test timeout, so the call cannot return by timing out.
    const limits = { ...mesh.config.limits, waitMs: 600_000 };
    await mesh.stopNode(follower);
    await mesh.startNode(follower, { limits });
    await mesh.ready(3);
    const { id } = await mesh.http.submit({ type: "note", delayMs: 600_000 });
    const pendingRead = getTaskAt(follower, id, limits.waitMs);
    // Once a later call has returned, the waiting call has started.
    expect((await getTaskAt(follower, id, 0)).status).toBe(TaskStatus.SCHEDULED);

    // Drop messages, because a partition only delays them. The follower must never receive these entries.
    for (const one of others) mesh.faults.impair(one, follower, { lossRate: 1 });
    const leader = await mesh.leaderAmong(others);
    await mesh.http.expectOk("DELETE", `/tasks/${id}`);
    const cancelIndex = mesh.nodes.get(leader)?.raft.status().commit ?? 0;
    const load = mesh.load({ type: "note", data: { text: "x".repeat(2_000) } });
    await waitForCompaction(...others);
    expect(await stateOf(pendingRead)).toBe("open");
    mesh.faults.heal();

    expect((await pendingRead).status).toBe(TaskStatus.CANCELLED);
    expect(mesh.nodes.get(follower)?.raft.snapshotIndex).toBeGreaterThan(cancelIndex);
    await load.stop();
  });

  test("keeps its log size bounded under sustained load", async () => {
    mesh = await startMesh({ raft: COMPACTING });
    const sizeOf = (id: string, kind: string): number =>
      filesOf(id)
        .filter((name) => name.startsWith(kind))
        .map((name) => path.join(mesh.config.nodes.dataDir, "nodes", id, name))
        .reduce((sum, file) => sum + (statSync(file, { throwIfNoEntry: false })?.size ?? 0), 0);

    const load = { count: 100, batchItems: 10, type: "process", data: "x".repeat(3_000) };

    for (let round = 0; round < 8; round++) {
      const queue = `round${round}`;
      await expectCompletedOnce(mesh.http, queue, await submitLoad(mesh.http, { ...load, queue }));
      for (const id of ["n1", "n2", "n3"]) {
        // Almost 5 MB pass through the log. It may grow by one snapshot's size before the next snapshot, and the
        // nodes take theirs in turn.
        await expect
          .poll(() => sizeOf(id, "log-") - sizeOf(id, "snapshot-"), { timeout: WAIT_LIMIT_MS })
          .toBeLessThan(1_500_000);
      }
    }

    await waitForCompaction("n1", "n2", "n3");
  });
});
