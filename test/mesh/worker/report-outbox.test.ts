import { setImmediate as nextTurn } from "node:timers/promises";
import { expect, test } from "vitest";
import { ReportOutbox } from "../../../src/worker/agent/outboxes.js";
import { runningTask } from "../../support/queue-fixtures.js";

async function setUp() {
  const sent: string[] = [];
  const outbox = new ReportOutbox((reports) => sent.push(...reports.map(({ taskId }) => taskId)));
  const add = (taskId: string, length: number) =>
    outbox.add({ taskId, fence: 1, outcome: { $case: "result", value: "x".repeat(length) } });
  for (const id of ["a", "b", "c", "d"]) add(id, 600_000);
  add("small", 10);
  await nextTurn();
  return { outbox, sent };
}

test("large results wait for the log to record earlier ones, and small ones do not", async () => {
  const { outbox, sent } = await setUp();
  expect(sent.splice(0)).toEqual(["small", "a", "b"]);

  outbox.acknowledge({ kind: "finished", running: runningTask("a", 1) });
  await nextTurn();

  expect(sent).toEqual(["c"]);
});

test("a new leader is sent no more than the old one", async () => {
  const { outbox, sent } = await setUp();
  sent.length = 0;
  outbox.resend();
  expect(sent).toEqual(["small", "a", "b"]);
});
