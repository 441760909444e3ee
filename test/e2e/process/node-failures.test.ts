// Runs thousands of tasks through real processes, and kills or freezes them midway. Every
// acknowledged task must complete once.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { Journal, journalHandlers } from "../../support/journal.js";
import { expectCompletedOnce, submitLoad } from "../../support/mesh-load.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

/** The target is two seconds, but the test machine may be busy. */
const RECOVERY_TIMEOUT_MS = 5_000;
/** With a single gateway, clients wait for its process to restart under load. */
const GATEWAY_RESTART_TIMEOUT_MS = 30_000;

const TASK_COUNT = 750;
const MAX_LOSSES = 3;

let mesh: MeshProcess;
let journal: Journal;

beforeAll(async () => {
  journal = new Journal();
  mesh = await MeshProcess.start({
    config: {
      worker: { handlers: journalHandlers, leaseMs: 1_500 },
      retries: { maxLosses: MAX_LOSSES, lossDelay: { delayMs: 100 } },
    },
    env: { JOURNAL_FOLDER: journal.folder },
  });
}, 120_000);
afterAll(async () => {
  await mesh.close();
  journal.remove();
});

/** Submits tasks, calls `injectFault` when half are acknowledged, and waits for the rest. */
async function submitWithFault(queue: string, injectFault: () => Promise<void>) {
  let faultInjection: Promise<void> | undefined;
  const onProgress = (acknowledged: number): void => {
    if (acknowledged >= TASK_COUNT / 2) faultInjection ??= injectFault();
  };
  const acknowledged = await submitLoad(mesh.http, {
    count: TASK_COUNT,
    queue,
    type: "note",
    batchItems: 50,
    onProgress,
  });
  await faultInjection;
  return acknowledged;
}

/** Kills a process and waits up to `withinMs` until a submission is accepted again. */
async function killAndSubmit(pid: number, withinMs = RECOVERY_TIMEOUT_MS): Promise<void> {
  process.kill(pid, "SIGKILL");
  await waitFor(
    "submissions are accepted again",
    async () => (await mesh.http.call("POST", "/tasks", { type: "process" })).status === 201,
    withinMs,
  );
}

describe("thousands of tasks", { timeout: 120_000 }, () => {
  test("each complete once if the leader is killed midway", async () => {
    const leader = await mesh.leaderId();

    const acknowledged = await submitWithFault("leader-killed", () =>
      killAndSubmit(mesh.nodePid(leader)),
    );

    await expectCompletedOnce(mesh.http, "leader-killed", acknowledged);
    await mesh.waitUntilHealthy();
  });

  test("each complete once if a follower is killed midway", async () => {
    const follower = await mesh.followerId();

    const acknowledged = await submitWithFault("follower-killed", () =>
      killAndSubmit(mesh.nodePid(follower)),
    );

    await expectCompletedOnce(mesh.http, "follower-killed", acknowledged);
    await mesh.waitUntilHealthy();
  });

  test("each complete once if the gateway is killed midway, and start no more often than their history shows", async () => {
    const acknowledged = await submitWithFault("gateway-killed", () =>
      killAndSubmit(mesh.gatewayPid(), GATEWAY_RESTART_TIMEOUT_MS),
    );

    await expectCompletedOnce(mesh.http, "gateway-killed", acknowledged);
    expect(new Set(acknowledged).size).toBe(TASK_COUNT);
    // Expect one attempt, unless a busy machine cost a node its lease, which the history records.
    const starts = journal.starts();
    const mismatched = (await mesh.http.tasksOf("gateway-killed")).filter(({ id, history }) => {
      const started = starts.get(id) ?? 0;
      return started < 1 || started > history.length;
    });
    expect(mismatched).toEqual([]);
  });
});

describe("a task that crashes every node that runs it", { timeout: 150_000 }, () => {
  test("is dead after a few crashes, and the mesh keeps working", async () => {
    const { id } = await mesh.http.submit({ type: "lethal", maxAttempts: 100 });

    const task = await mesh.http.waitUntilFinished(id);

    expect(task).toMatchObject({ status: "dead", error: { name: "NodeLost" } });
    expect(journal.of(id, "started").length).toBeGreaterThanOrEqual(MAX_LOSSES);
    await mesh.waitUntilHealthy();
    const { id: next } = await mesh.http.submit({ type: "note" });
    expect((await mesh.http.waitUntilFinished(next)).status).toBe("completed");
  });
});

describe("a frozen node", () => {
  test("loses its task, aborts the handler when it resumes, and has its late result rejected", async () => {
    await mesh.waitUntilHealthy();
    const { id } = await mesh.http.submit({ type: "stubborn", data: { ms: 5_000 } });
    const first = await waitFor("the task has started", () => journal.of(id, "started")[0]);
    const { workerId } = await mesh.http.task(id);

    process.kill(first.pid, "SIGSTOP");
    const second = await waitFor("another node starts the task", () =>
      journal.of(id, "started").find(({ pid }) => pid !== first.pid),
    );
    process.kill(first.pid, "SIGCONT");

    const aborted = await waitFor(
      "the first handler is aborted",
      () => journal.of(id, "aborted")[0],
    );
    expect(aborted).toMatchObject({ pid: first.pid, fence: first.fence });
    await waitFor("both handlers have finished", () => journal.of(id, "ended").length === 2);
    const task = await mesh.http.waitUntilFinished(id);
    expect(task).toMatchObject({ status: "completed", fence: second.fence });
    expect(task.result).toEqual({ pid: second.pid });
    expect(task.workerId).not.toBe(workerId);
    // The outcome is `lost` if the frozen node was the leader, because its successor cannot know that it is
    // alive.
    expect(task.history.map(({ outcome }) => outcome)).toEqual([
      expect.stringMatching(/^(lapsed|lost)$/),
      "completed",
    ]);
  });
});
