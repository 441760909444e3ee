// Tests that a node detects its own stall if it lasts longer than the lease.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { Journal, journalHandlers, type JournalLine } from "../../support/journal.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

const LEASE_MS = 1_000;

let mesh: MeshProcess;
let journal: Journal;

beforeAll(async () => {
  journal = new Journal();
  mesh = await MeshProcess.start({
    config: { worker: { handlers: journalHandlers, leaseMs: LEASE_MS, stopGraceMs: 0 } },
    env: { JOURNAL_FOLDER: journal.folder },
  });
}, 120_000);
afterAll(async () => {
  await mesh.close();
  journal.remove();
});

const stallsOf = async (id: string) => {
  const worker = (await mesh.http.workers()).find((one) => one.id === id);
  return { stalls: worker?.stalls ?? 0, longestStallMs: worker?.longestStallMs ?? 0 };
};

/**
 * Freezes a follower, and returns the attempts that it was running. On a busy machine, the short lease can also expire
 * earlier, so these need not be their tasks' first attempts.
 */
function freezeBusyFollower() {
  return waitFor("a follower is frozen while it runs tasks", async () => {
    await mesh.http.submit({ type: "hold", data: { ms: 600_000 } });
    // A leader probes only the nodes that have attached to it.
    const follower = (await mesh.http.workers()).find(
      ({ id, role, reachability }) =>
        role === "follower" && reachability === "direct" && runningOn(id).length > 1,
    )?.id;
    if (follower === undefined) return false;
    process.kill(mesh.nodePid(follower), "SIGSTOP");
    const attempts = runningOn(follower);
    if (attempts.length > 0) return { follower, attempts };
    process.kill(mesh.nodePid(follower), "SIGCONT");
    return false;
  });
}

const isAborted = ({ id, fence }: JournalLine) =>
  journal.of(id, "aborted").some((line) => line.fence === fence);

function runningOn(nodeId: string): JournalLine[] {
  const pid = mesh.nodePid(nodeId);
  return journal
    .lines()
    .filter((line) => line.event === "started" && line.pid === pid && !isAborted(line));
}

describe("a node that is frozen for longer than the lease", () => {
  test("is unreachable, loses its tasks when the lease expires, then aborts them and counts the stall", async () => {
    await mesh.waitUntilHealthy();
    const { follower, attempts } = await freezeBusyFollower();
    const reachability = async () =>
      (await mesh.http.workers()).find(({ id }) => id === follower)?.reachability;

    await waitFor("the follower is unreachable", async () => (await reachability()) === "none");
    for (const { id, fence } of attempts) {
      await waitFor("another node starts the task", () =>
        journal.of(id, "started").some((line) => line.fence > fence),
      );
    }
    process.kill(mesh.nodePid(follower), "SIGCONT");

    await waitFor(
      "the follower is reachable again",
      async () => (await reachability()) === "direct",
    );
    for (const { id, fence } of attempts) {
      const { history } = await mesh.http.task(id);
      expect(history.find((one) => one.fence === fence)?.outcome).toBeOneOf(["lapsed", "lost"]);
    }
    await waitFor("the follower aborts its attempts", () => attempts.every(isAborted));
    const { stalls, longestStallMs } = await waitFor("the stall is counted", async () => {
      const found = await stallsOf(follower);
      return found.stalls > 0 && found;
    });
    expect(stalls).toBeGreaterThanOrEqual(1);
    expect(longestStallMs).toBeGreaterThan(LEASE_MS);
  });
});
