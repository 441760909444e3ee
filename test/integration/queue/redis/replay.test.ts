// Tests with random logs that Redis matches the model and that applying a log is deterministic.
import * as fc from "fast-check";
import { Redis } from "ioredis";
import { afterAll, beforeAll, describe, expect, it } from "vitest";
import { OnDependencyFailure, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import type { ApplyOutcome } from "../../../../src/queue/redis/apply/apply-outcome.js";
import { IDEMPOTENCY_WINDOW_MS } from "../../../../src/queue/state/definition-rules.js";
import { RedisServer } from "../../../support/redis-server.js";
import { AppliedLog } from "../../../support/queue/redis/applied-log.js";
import { TaskModel } from "./model.js";
import { splitLog, modelledLog, randomLog } from "./random-log.js";

/**
 * A small sorted set's encoding depends on its past size, which varies with batching. Forcing one encoding
 * makes equal sets byte-identical.
 */
const FIXED_ENCODING_ARGS = ["--zset-max-ziplist-entries", "0"];

const servers: RedisServer[] = [];
const clients: Redis[] = [];

beforeAll(async () => {
  for (let i = 0; i < 2; i++) {
    const server = await RedisServer.start({ args: FIXED_ENCODING_ARGS });
    servers.push(server);
    clients.push(new Redis(server.url));
  }
});
afterAll(async () => {
  for (const client of clients) client.disconnect();
  for (const server of servers) await server.stop();
});

async function freshLog(serverIndex: number): Promise<AppliedLog> {
  const client = clients[serverIndex];
  if (client === undefined) throw new Error("no such Redis");
  await client.flushall();
  return new AppliedLog(client, "test");
}

/** Returns every key with its serialized value. */
async function dump(serverIndex: number): Promise<Map<string, string>> {
  const client = clients[serverIndex];
  if (client === undefined) throw new Error("no such Redis");
  const keys = (await client.keys("*")).sort();
  const values = await Promise.all(keys.map((key) => client.dumpBuffer(key)));
  return new Map(keys.map((key, i) => [key, values[i]?.toString("hex") ?? ""]));
}

function describeOutcomes(outcomes: readonly ApplyOutcome[]): string[] {
  return outcomes
    .flatMap((outcome) => [
      ...outcome.duplicates.map((item) => `duplicate ${item.id} ${item.existingId}`),
      ...outcome.contradictions.map((item) => `contradiction ${item.id}`),
      ...outcome.stale.map((id) => `stale ${id}`),
      ...outcome.cancelled.map((item) => `cancel ${item.id} ${item.status}`),
      ...outcome.retried.map((item) => {
        return `retry ${item.id} ${item.result === "pending" ? "pending" : item.status}`;
      }),
      ...outcome.settling.map((id) => `settling ${id}`),
      ...outcome.promoted.map((item) => `promote ${item.id}`),
    ])
    .sort();
}

describe("a random log", () => {
  const pieceLengths = fc.array(fc.integer({ min: 1, max: 20 }), { minLength: 1, maxLength: 8 });

  it("produces the same states and outcomes as the model", async () => {
    await fc.assert(
      fc.property(modelledLog, pieceLengths, async (log, lengths) => {
        const model = new TaskModel(IDEMPOTENCY_WINDOW_MS);
        for (const { index, batch } of log) {
          for (const { kind } of batch?.commands ?? []) {
            if (kind !== undefined && batch !== undefined) model.apply(index, batch.atMs, kind);
          }
          model.closeEntry();
        }
        const { applier, reader } = await freshLog(0);
        const reported: string[] = [];
        for (const piece of splitLog(log, lengths))
          reported.push(...describeOutcomes(await applier.apply(piece)));

        expect(reported.sort()).toEqual([...model.reported].sort());
        const ids = [...model.tasks.keys()];
        const tasks = await reader.getTasks(ids);
        for (const [i, id] of ids.entries()) {
          const modelTask = model.tasks.get(id);
          if (modelTask === undefined) throw new Error(`no task ${id} in the model`);
          const {
            losses,
            lapses,
            endedAttempts,
            endedAtMs,
            deadlineAtMs,
            waitsFor,
            cancelsOnDependencyFailure,
            ...visible
          } = modelTask;
          expect(tasks[i]).toMatchObject({ id, ...visible });
          expect(tasks[i]?.deadlineAtMs).toBe(deadlineAtMs || undefined);
          const isScheduled = modelTask.status === TaskStatus.SCHEDULED;
          expect(tasks[i]?.waitsFor).toEqual(isScheduled ? waitsFor : []);
          const { CANCEL, RUN } = OnDependencyFailure;
          expect(tasks[i]?.onDependencyFailure).toBe(cancelsOnDependencyFailure ? CANCEL : RUN);
          expect(tasks[i]?.history).toHaveLength(Math.min(20, endedAttempts));
          expect(Math.min(losses, lapses)).toBeGreaterThanOrEqual(0);
          if (tasks[i]?.status === TaskStatus.DEAD) expect(tasks[i].finishedAtMs).toBe(endedAtMs);
        }
        await expectIndexesToAgree(reader, model);
      }),
      { numRuns: 60 },
    );
  });

  it("produces the same bytes however it is split into batches", async () => {
    await fc.assert(
      fc.property(randomLog, pieceLengths, pieceLengths, async (log, lengthsA, lengthsB) => {
        const reported: string[][] = [];
        for (const [serverIndex, lengths] of [lengthsA, lengthsB].entries()) {
          const { applier } = await freshLog(serverIndex);
          const outcomes: ApplyOutcome[] = [];
          for (const piece of splitLog(log, lengths))
            outcomes.push(...(await applier.apply(piece)));
          reported.push(outcomes.map((outcome) => JSON.stringify(outcome)));
        }
        expect(reported[1]).toEqual(reported[0]);
        expect(await dump(1)).toEqual(await dump(0));
      }),
      { numRuns: 60 },
    );
  });
});

/** Checks that the sets, lanes and counts contain exactly the tasks of each status. */
async function expectIndexesToAgree(reader: AppliedLog["reader"], model: TaskModel): Promise<void> {
  const inModel = (status: TaskStatus) =>
    [...model.tasks].filter(([, task]) => task.status === status).map(([id]) => id);
  for (const status of [
    TaskStatus.SCHEDULED,
    TaskStatus.PENDING,
    TaskStatus.RUNNING,
    TaskStatus.COMPLETED,
    TaskStatus.DEAD,
    TaskStatus.CANCELLED,
  ]) {
    const { tasks } = await reader.list({ statuses: [status], limit: 100 });
    expect(tasks.map(({ id }) => id).sort()).toEqual(inModel(status).sort());
  }
  const { tasks } = await reader.list({ limit: 100 });
  expect(tasks).toHaveLength(model.tasks.size);
  expect(await reader.counts()).toMatchObject({
    scheduled: inModel(TaskStatus.SCHEDULED).length,
    pending: inModel(TaskStatus.PENDING).length,
    running: inModel(TaskStatus.RUNNING).length,
    completed: inModel(TaskStatus.COMPLETED).length,
    dead: inModel(TaskStatus.DEAD).length,
    cancelled: inModel(TaskStatus.CANCELLED).length,
  });
  const losses = new Map<string, readonly [losses: number, lapses: number]>();
  for (const { queue, priority } of await reader.pendingQueues()) {
    for (const task of await reader.pendingHeads([{ queue, priority }], 100)) {
      losses.set(task.id, [task.losses, task.lapses]);
    }
  }
  expect([...losses.keys()].sort()).toEqual(inModel(TaskStatus.PENDING).sort());
  for (const [id, counts] of losses) {
    const modelTask = model.tasks.get(id);
    expect(counts).toEqual([modelTask?.losses, modelTask?.lapses]);
  }
  const due = [...model.tasks.values()].filter((task) => {
    return task.status === TaskStatus.SCHEDULED && task.waitsFor.length === 0;
  });
  const earliest = due.length === 0 ? undefined : Math.min(...due.map((task) => task.runAtMs));
  expect(await reader.nextScheduledAtMs()).toBe(earliest);
  await expectSetsToAgree(reader, model);
}

/** Checks that the sets of deadlines, unique keys and settling tasks match the model. */
async function expectSetsToAgree(reader: AppliedLog["reader"], model: TaskModel): Promise<void> {
  const live = [...model.tasks].filter(([, { status }]) => {
    return [TaskStatus.SCHEDULED, TaskStatus.PENDING, TaskStatus.RUNNING].includes(status);
  });
  const withDeadline = live.filter(([, { deadlineAtMs }]) => deadlineAtMs > 0).map(([id]) => id);
  const { overdue } = await reader.deadlines(Number.MAX_SAFE_INTEGER, 100);
  expect([...overdue].sort()).toEqual(withDeadline.sort());
  const keyOwners = live.flatMap(([id, { uniqueKey }]) =>
    uniqueKey === "" ? [] : [[uniqueKey, id]],
  );
  const found = await reader.uniqueKeyOwners(["u1", "u2"]);
  expect([...found].sort()).toEqual(keyOwners.sort());
  expect(await reader.isSettling()).toBe(model.settling.size > 0);
}
