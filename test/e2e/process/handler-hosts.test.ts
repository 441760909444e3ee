// Tests misbehaving handlers on a mesh of processes. A handler must fail only its own attempts.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { HealthView } from "../../support/mesh-http.js";
import { Journal, journalHandlers } from "../../support/journal.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

/** Several leases long, and longer than an election. */
const BLOCK_MS = 3_000;

let mesh: MeshProcess;
let journal: Journal;

beforeAll(async () => {
  journal = new Journal();
  mesh = await MeshProcess.start({
    config: { worker: { handlers: journalHandlers } },
    env: { JOURNAL_FOLDER: journal.folder },
  });
}, 120_000);
afterAll(async () => {
  await mesh.close();
  journal.remove();
});

const currentTerm = async () => (await mesh.http.cluster()).leader?.term;
const nodePids = () => mesh.nodeIds.map((id) => mesh.nodePid(id));

describe("a handler that blocks the event loop", () => {
  test("runs once, causes no election and does not block other types, even on every node at once", async () => {
    await mesh.waitUntilHealthy();
    const termBefore = await currentTerm();
    const blockingTask = { type: "block", data: { ms: BLOCK_MS } };
    const tasks = await Promise.all(
      Array.from({ length: 3 }, () => mesh.http.submit(blockingTask)),
    );
    for (const { id } of tasks) {
      await waitFor("the task has started", () => journal.of(id, "started").length > 0);
    }

    const sleeping = await mesh.http.submit({ type: "sleep", data: { ms: 1 } });
    expect(await mesh.http.waitUntilFinished(sleeping.id)).toMatchObject({
      status: "completed",
      attempts: 1,
    });

    for (const { id } of tasks) {
      expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
        status: "completed",
        attempts: 1,
      });
      expect(journal.of(id).map(({ event }) => event)).toEqual([
        "started",
        "unblocked",
        "went on",
        "ended",
      ]);
    }
    expect(await currentTerm()).toBe(termBefore);
    const reported = await waitFor("the blocking type is reported", async () => {
      const workers = await mesh.http.workers();
      return workers.flatMap(({ blockingTypes }) => blockingTypes)[0];
    });
    expect(reported.type).toBe("block");
    expect(reported.longestMs).toBeGreaterThan(BLOCK_MS / 2);
  });
});

describe("a handler that exits its host", () => {
  test("makes its task dead and degrades health, but kills no node", async () => {
    await mesh.waitUntilHealthy();
    const [termBefore, pidsBefore] = [await currentTerm(), nodePids()];
    const { id } = await mesh.http.submit({
      type: "exits",
      maxAttempts: 7,
      backoff: { type: "fixed", delayMs: 0 },
    });

    const reasons = await waitFor("health is degraded", async () => {
      const { status, reasons } = await mesh.http.expectOk<HealthView>("GET", "/health");
      return status === "degraded" && reasons;
    });
    const task = await mesh.http.waitUntilFinished(id);

    expect(reasons.join()).toMatch(
      /node n\d: the handler host has exited \d+ times in a row, the last time because exits/,
    );
    expect(task).toMatchObject({ status: "dead", attempts: 7 });
    expect(task.error?.message).toBe(
      `exits (task ${id}) called process.exit(1); return or throw instead`,
    );
    const next = await mesh.http.submit({ type: "note" });
    expect((await mesh.http.waitUntilFinished(next.id)).status).toBe("completed");
    expect(await currentTerm()).toBe(termBefore);
    expect(nodePids()).toEqual(pidsBefore);
  });
});

describe("a handler that throws an unreadable value", () => {
  test("fails its task normally", async () => {
    await mesh.waitUntilHealthy();
    const pidsBefore = nodePids();
    const { id } = await mesh.http.submit({ type: "throws-odd", maxAttempts: 1 });

    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
      status: "dead",
      error: { name: "NonError", message: "a value that cannot be read: object" },
    });
    expect(nodePids()).toEqual(pidsBefore);
  });
});
