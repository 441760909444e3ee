import { expect, test } from "vitest";
import { MAX_UNSWEPT, ParentHolds } from "../../../../src/queue/leader/scheduler/parent-holds.js";
import { pendingFromDefinition } from "../../../../src/queue/task/pending-task.js";
import { dead, definition, finish, submit } from "../../../support/queue/redis/applied-log.js";

const boundTo = (...ids: string[]) =>
  pendingFromDefinition(definition("c", { boundTo: { ids } }), 1);

function newHolds(): { holds: ParentHolds; reloaded: string[] } {
  const reloaded: string[] = [];
  return { holds: new ParentHolds((queue) => reloaded.push(queue)), reloaded };
}

test("holds descendants from the proposal of a failure until its sweep has ended", () => {
  const { holds, reloaded } = newHolds();
  holds.load([]);
  holds.recordProposed([{ kind: finish(dead("p", 1)) }], 5);
  expect([boundTo("c", "p"), boundTo("other")].map((task) => holds.withholds(task))).toEqual([
    true,
    false,
  ]);
  holds.recordReported(["p"]);
  holds.redisReached(5);
  holds.load(["p"]);
  expect(reloaded).toEqual([]);
  holds.load([]);
  expect(reloaded).toEqual(["default"]);
  expect(holds.withholds(boundTo("p"))).toBe(false);
});

test("reads a withheld task again only once Redis has it", () => {
  const { holds, reloaded } = newHolds();
  holds.recordProposed([{ kind: submit("c") }], 5);
  expect(holds.withholds(boundTo("p"))).toBe(true);
  holds.redisReached(4);
  holds.load([]);
  expect(reloaded).toEqual([]);
  holds.redisReached(5);
  expect(reloaded).toEqual(["default"]);
});

test("holds every bound task, and no other, while too many parents are unswept", () => {
  const { holds } = newHolds();
  holds.load(Array.from({ length: MAX_UNSWEPT }, (_, n) => `p${n}`));
  expect(holds.withholds(boundTo("other"))).toBe(true);
  expect(holds.withholds(pendingFromDefinition(definition("plain"), 1))).toBe(false);
});
