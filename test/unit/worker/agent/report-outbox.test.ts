import { setImmediate as nextTurn } from "node:timers/promises";
import { expect, test } from "vitest";
import type { QueueChange } from "../../../../src/contract/worker-protocol.js";
import type { TaskReport } from "../../../../src/gen/mesh/v1/worker_service.js";
import { ReportOutbox } from "../../../../src/worker/agent/outboxes.js";
import { runningTask } from "../../../support/queue-fixtures.js";

function setUp() {
  const reports: TaskReport[] = [];
  const outbox = new ReportOutbox((batch) => reports.push(...batch));
  const add = (taskId: string, length: number) => {
    const outcome = { $case: "result", value: "x".repeat(length) } as const;
    outbox.add({ taskId, fence: 1, startedAtMs: 0, finishedAtMs: 0, outcome });
  };
  for (const id of ["a", "b", "c", "d"]) add(id, 400_000);
  add("small", 10);
  /** The IDs of the reports that were sent since the last call. */
  const sent = async () => {
    await nextTurn();
    return reports.splice(0).map(({ taskId }) => taskId);
  };
  const confirm = (id: string) =>
    outbox.acknowledge({ kind: "finished", running: runningTask(id, 1) } as QueueChange);
  const reset = () => {
    outbox.streamReset("proxy:443");
    outbox.resend();
  };
  return { outbox, sent, confirm, reset };
}

test("large results wait for the log to record earlier ones, and small ones do not", async () => {
  const { sent, confirm } = setUp();
  expect(await sent()).toEqual(["small", "a", "b"]);

  confirm("a");

  expect(await sent()).toEqual(["c"]);
});

test("a new leader is sent the reports again, within the same limit", async () => {
  const { outbox, sent } = setUp();
  await sent();

  outbox.resend();

  expect(await sent()).toEqual(["small", "a", "b"]);
});

test("after a reset, results are sent one at a time until some are confirmed", async () => {
  const { sent, confirm, reset } = setUp();
  await sent();

  reset();
  expect(await sent()).toEqual(["a"]);
  confirm("a");
  expect(await sent()).toEqual(["b"]);
  confirm("b");
  expect(await sent()).toEqual(["c", "d"]);
});

test("an attempt fails if the stream is reset four times while only its result is in flight", async () => {
  const { outbox, sent, reset } = setUp();
  const outcomeOf = (id: string) => outbox.all().find(({ taskId }) => taskId === id)?.outcome;
  await sent();

  // Two results are in flight at the first reset.
  for (let resets = 0; resets < 4; resets += 1) reset();
  expect(outcomeOf("a")?.$case).toBe("result");
  reset();

  expect(outcomeOf("a")).toMatchObject({
    value: { error: { name: "ProxyLimitError" }, retryable: true },
  });
  expect(outcomeOf("b")?.$case).toBe("result");
});
