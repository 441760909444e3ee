// Tests that a node whose worker rests is detected as frozen or dead, as it is at the full pace.
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

/** Several keepalive intervals of a worker that does not rest. */
const RESTING_AFTER_MS = 1_200;

let mesh: MeshProcess;
let follower: string;

const workerOf = async (id: string) => (await mesh.http.workers()).find((one) => one.id === id);

beforeAll(async () => {
  mesh = await MeshProcess.start();
}, 120_000);
afterAll(() => mesh.close());
beforeEach(async () => {
  await mesh.waitUntilHealthy();
  follower = await mesh.followerId();
  await waitFor("the follower is active without a recent keepalive", async () => {
    const { state, lastSeen = "" } = (await workerOf(follower)) ?? {};
    return state === "active" && Date.now() - Date.parse(lastSeen) > RESTING_AFTER_MS;
  });
}, 120_000);

test("a node that freezes while it rests is lost, and gets no tasks", async () => {
  process.kill(mesh.nodePid(follower), "SIGSTOP");
  try {
    await waitFor("it is lost", async () => (await workerOf(follower))?.state === "lost");
    const tasks = Array.from({ length: 9 }, () => mesh.http.submit({ type: "process", data: "" }));
    for (const { id } of await Promise.all(tasks))
      expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
        history: [{ outcome: "completed" }],
      });
  } finally {
    process.kill(mesh.nodePid(follower), "SIGCONT");
  }
});

test("the first task after a rest moves as soon as its node is killed", async () => {
  const submit = () => mesh.http.submit({ type: "sleep", data: { ms: 600_000 } });
  const tasks = await Promise.all([submit(), submit(), submit()]);
  const { id, fence, startedAt } = await waitFor("a task runs on the follower", async () => {
    const current = await Promise.all(tasks.map((task) => mesh.http.task(task.id)));
    return current.find(({ workerId }) => workerId === follower);
  });
  await waitFor("the follower renews its lease at the full pace", async () => {
    const { lastSeen = "" } = (await workerOf(follower)) ?? {};
    return Date.parse(lastSeen) > Date.parse(startedAt ?? "") + 200;
  });

  process.kill(mesh.nodePid(follower), "SIGKILL");

  // The lease would last 30 s.
  const moved = async () => ((await mesh.http.task(id)).fence ?? 0) > (fence ?? 0);
  expect(await waitFor("the task starts again", moved, 20_000)).toBe(true);
});
