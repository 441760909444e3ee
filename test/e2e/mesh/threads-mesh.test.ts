// Tests CPU-bound handlers on a real three-node mesh with two threads per node.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

/** Long enough for a busy machine, but short enough to expire if a handler blocked its node. */
const LEASE_MS = 2_000;
const RAFT = { tickMs: 150 };

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh({ raft: RAFT, worker: { leaseMs: LEASE_MS, threads: { max: 2 } } });
});
afterAll(() => mesh.close(), 60_000);

describe("a handler that never yields, in a thread", () => {
  test("causes no lease loss or election, and stops when it is cancelled", async () => {
    const leader = await mesh.leader();
    const term = mesh.termOf(leader);
    const cpuTasks = await Promise.all([1, 2, 3].map(() => mesh.http.submit({ type: "burn" })));
    for (const { id } of cpuTasks) {
      await waitFor("the handler has started", () => mesh.journal.of(id, "started").length === 1);
    }
    expect(
      new Set(cpuTasks.flatMap(({ id }) => mesh.journal.of(id).map(({ node }) => node))),
    ).toEqual(new Set(["n1", "n2", "n3"]));

    const sleeping = await mesh.http.submit({ type: "sleep", data: { ms: 2 * LEASE_MS } });
    expect(await mesh.http.waitUntilFinished(sleeping.id)).toMatchObject({
      status: "completed",
      attempts: 1,
    });

    for (const { id } of cpuTasks) {
      expect(await mesh.http.task(id)).toMatchObject({ status: "running", attempts: 1 });
      await mesh.http.expectOk("DELETE", `/tasks/${id}`);
      await waitFor(
        "the handler has been aborted",
        () => mesh.journal.of(id, "aborted").length === 1,
      );
      expect(mesh.journal.of(id, "aborted")).toMatchObject([{ reason: "cancelled" }]);
    }
    expect(await mesh.leader()).toBe(leader);
    expect(mesh.termOf(leader)).toBe(term);
  });

  test("finishes in one attempt when the cpu type runs for seconds on every node", async () => {
    const term = mesh.termOf(await mesh.leader());
    const cpuTasks = await Promise.all(
      [1, 2, 3].map(() => mesh.http.submit({ type: "cpu", data: { ms: 2 * LEASE_MS } })),
    );

    for (const { id } of cpuTasks) {
      expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
        status: "completed",
        attempts: 1,
      });
    }
    expect(mesh.termOf(await mesh.leader())).toBe(term);
  });
});
