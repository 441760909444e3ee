import { setImmediate as nextTurn } from "node:timers/promises";
import { expect, test } from "vitest";
import { Backlog } from "../../../../src/sdk/bullmq/backlog.js";
import { Outlook } from "../../../../src/sdk/bullmq/outlook.js";

test("slots share a read, but not one that began before a job ended", async () => {
  const reads: ((pending: number) => void)[] = [];
  const status = () =>
    new Promise((resolve) =>
      reads.push((pending) => resolve({ pending, workerTasks: 0, limitedForMs: 0 })),
    );
  const tasks: string[] = [];
  const intake = {
    workerIds: ["worker"],
    next: "unknown",
    start: () => tasks.shift(),
    whilePulling: (pull: () => unknown) => pull(),
    waitForTask: (_: number, until?: Promise<unknown>) => until ?? nextTurn(),
  };
  const backlog = new Backlog({ status }, intake, () => 0);
  const fetch = async () => {
    const next = await backlog.startNext({ isOver: () => false });
    return next.kind === "task" ? next.attempt : undefined;
  };

  const earlier = Promise.all([fetch(), fetch()]);
  backlog.invalidate({ lane: { outlook: new Outlook() } });
  const later = fetch();
  expect(reads).toHaveLength(2);
  reads[0](0);
  expect(await earlier).toEqual([undefined, undefined]);
  reads[1](1);
  tasks.push("added by the job");

  expect(await later).toBe("added by the job");
});
