// Tests the leader's bounded record of the placement decision behind each entry.
import { describe, expect, test } from "vitest";
import { Placements } from "../../../../src/queue/why/placements.js";
import { WorkerDirectory } from "../../../../src/queue/leader/scheduler/worker-directory.js";
import { NOW_MS, runningTask, workerHello } from "../../../support/queue-fixtures.js";

const POLICY = "least-loaded";

/** A decision that assigns two tasks to n1 and leaves the given numbers of slots free. */
function decisionWith(...freeSlots: number[]) {
  const workers = new WorkerDirectory(1_000, 0, 500);
  const offers = freeSlots.map((slots, index) => ({
    worker: workers.attach(workerHello(`n${index + 1}`), 2, 0),
    freeSlots: slots,
  }));
  const { assignment } = runningTask("a", 1);
  return { assigns: [{ nodeId: "n1", assignments: [assignment, assignment] }], offers };
}

describe("the leader's placements", () => {
  test("record an entry's time, task count and candidate nodes", () => {
    const placements = new Placements();
    placements.record(7, NOW_MS, "weighted", decisionWith(0, 1));

    expect(placements.get(7)).toMatchObject({
      atMs: NOW_MS,
      policy: "weighted",
      assigned: 2,
      // The state before the entry took two of n1's slots.
      considered: [
        { id: "n1", running: 0, freeSlots: 2, relativeServiceTime: 1 },
        { id: "n2", running: 2, freeSlots: 1, relativeServiceTime: 1 },
      ],
    });
    expect(placements.get(8)).toBeUndefined();
  });

  test("are kept for the newest entries only", () => {
    const placements = new Placements(3);
    for (let index = 1; index <= 5; index += 1)
      placements.record(index, NOW_MS, POLICY, decisionWith(1));

    const known = [1, 2, 3, 4, 5].filter((index) => placements.get(index) !== undefined);
    expect(known).toEqual([3, 4, 5]);
  });

  test("are retained for fewer log entries if there are many nodes, but for at least one", () => {
    const placements = new Placements(100, 5);
    placements.record(1, NOW_MS, POLICY, decisionWith(1, 1, 1));
    placements.record(2, NOW_MS, POLICY, decisionWith(1, 1, 1));
    expect([placements.get(1), placements.get(2)?.index]).toEqual([undefined, 2]);

    placements.record(3, NOW_MS, POLICY, decisionWith(1, 1, 1, 1, 1, 1));
    expect([placements.get(2), placements.get(3)?.index]).toEqual([undefined, 3]);
  });
});
