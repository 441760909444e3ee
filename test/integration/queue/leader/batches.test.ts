// Tests how the leader forms batches, counts their slots and separates the suspects of a failure.
import { ulid } from "ulid";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { TaskReport } from "../../../../src/gen/mesh/v1/worker_service.js";
import { submission, taskReport } from "../../../support/queue-fixtures.js";
import { ScriptedLeader, withRedis } from "./scripted-leader.js";

const ERROR = { name: "Error", message: "failed", stack: "" };
const FAILURE = { error: ERROR, retryable: true, timedOut: false, retryAfterMs: 1_000 };

let mesh: ScriptedLeader;
let ids: string[];

withRedis();
beforeEach(() => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval"] });
  mesh = new ScriptedLeader();
  ids = [];
});
afterEach(async () => {
  await mesh.close();
  vi.useRealTimers();
  expect(mesh.violations).toEqual([]);
});

function attach(slots: number, size: number, waitMs = 500): void {
  const batchTypes = { items: [{ type: "process", size, waitMs }] };
  const capabilities = { types: ["process", "single"], labels: [], batchTypes };
  mesh.capabilities.set("n1", capabilities);
  mesh.attach("n1", slots);
}

async function submit(count: number, type = "process", maxAttempts = 1): Promise<void> {
  for (let done = 0; done < count; done += 1) {
    const id = ulid();
    ids.push(id);
    mesh.submit(submission({ id, type, maxAttempts }));
    await mesh.quiesce();
  }
}

/** The positions of the running tasks in submission order, grouped by slot. */
function slots(): number[][] {
  const groups = new Map<number | string, number[]>();
  for (const { assignment } of mesh.table.tasks()) {
    const key = assignment.batch?.id ?? assignment.taskId;
    groups.set(key, [...(groups.get(key) ?? []), ids.indexOf(assignment.taskId)]);
  }
  mesh.checkSlots();
  return [...groups.values()];
}

async function report(positions: number[], outcome?: TaskReport["outcome"]): Promise<void> {
  const reports = positions.map((position) => {
    const id = ids[position] ?? "";
    return taskReport(id, mesh.table.get(id)?.fence ?? 0, outcome);
  });
  mesh.leader.attempts.report("n1", reports);
  await mesh.quiesce();
}

test("a batch accepts tasks until it is full or has waited, even if no slot is free", async () => {
  attach(2, 3);
  await submit(5);
  await mesh.advance(500);
  await submit(1);

  expect(slots()).toEqual([
    [0, 1, 2],
    [3, 4],
  ]);
  expect(mesh.table.busySlotsOf("n1")).toBe(2);
});

test("a slot is free once the last task of its batch has ended, also under a new leader", async () => {
  attach(2, 2);
  await submit(4);
  await submit(1, "single");
  await mesh.changeLeader(0);

  await report([0, 2]);
  expect(slots()).toEqual([[1], [3]]);
  await report([1]);
  expect(slots()).toEqual([[3], [4]]);
});

test("a batch whose tasks were all cancelled gives up its slot and accepts no more", async () => {
  attach(1, 3);
  await submit(1);
  mesh.cancel(ids[0] ?? "");
  await submit(1, "single");
  await submit(1);

  expect(slots()).toEqual([[1]]);
});

test("each retry halves a batch, and the last runs alone", async () => {
  attach(8, 8);
  await submit(8, "process", 3);
  const all = ids.map((_, position) => position);
  const failAll = async (): Promise<number[]> => {
    await report(all, { $case: "failure", value: FAILURE });
    await mesh.advance(3_000);
    await mesh.quiesce();
    return slots().map((slot) => slot.length);
  };

  expect(Math.max(...(await failAll()))).toBe(4);
  expect(await failAll()).toEqual(all.map(() => 1));
  const attempts = Array.from(mesh.table.tasks(), ({ assignment }) => assignment.attempt);
  expect(attempts).toEqual(all.map(() => 3));
});

test("a failed batch of an earlier release's worker uses an attempt too", async () => {
  attach(3, 3);
  await submit(3);

  await report([0, 1, 2], { $case: "batchFailed", value: 3 });

  expect(await Promise.all(ids.map((id) => mesh.storedStatus(id)))).toEqual(ids.map(() => "dead"));
});

test("a task dies of crashes only once it is the only suspect, whatever maxLosses is", async () => {
  mesh.settings = { losses: { maxLosses: 1, maxLapses: 1, delayMs: 0, maxDelayMs: 0 } };
  await mesh.changeLeader(0);
  attach(3, 3);
  await submit(3);
  const crash = async (): Promise<number[][]> => {
    mesh.leader.attempts.releaseCrashed("n1");
    await mesh.quiesce();
    return slots();
  };

  expect(await crash()).toEqual([[0, 1, 2]]);
  expect(await crash()).toEqual([[0], [1], [2]]);
  expect(await crash()).toEqual([[0]]);
  await report([0]);
  expect(await crash()).toEqual([[2]]);
  await report([2]);

  await mesh.advance(1_000);
  const statuses = await Promise.all(ids.map((id) => mesh.storedStatus(id)));
  expect(statuses).toEqual(["completed", "dead", "completed"]);
});
