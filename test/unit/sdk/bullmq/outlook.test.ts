import { expect, test } from "vitest";
import { Outlook } from "../../../../src/sdk/bullmq/outlook.js";

function start(outlook: Outlook, fence: number, fields = {}) {
  outlook.recordAssignments({ tasks: [{ taskId: "task", fence }], ...fields });
  expect(outlook.next).toBe("arriving");
  outlook.settle("task");
  return outlook.next;
}

test("a worker is not drained before it has started every task that a verdict covers", () => {
  const outlook = new Outlook();

  outlook.recordVerdict({ lastFence: 7, drained: true });

  expect([
    outlook.next,
    start(outlook, 6, { drained: true }),
    start(outlook, 7, { hasMore: true }),
    start(outlook, 7),
  ]).toEqual(["arriving", "arriving", "arriving", "drained"]);
});

test("the last message of an entry decides", () => {
  const outlook = new Outlook();

  expect([start(outlook, 7, { hasMore: true }), start(outlook, 7, { drained: true })]).toEqual([
    "arriving",
    "drained",
  ]);
});

test("the newer report wins, in either order of arrival", () => {
  const outlook = new Outlook();

  start(outlook, 8);
  outlook.recordVerdict({ lastFence: 7, drained: true });
  expect(outlook.next).toBe("unknown");
  outlook.recordVerdict({ lastFence: 9, drained: false });

  expect(start(outlook, 9, { drained: true })).toBe("unknown");
});
