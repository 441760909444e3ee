// What is reported about a silent worker must match what the leader does.
import { expect, test } from "vitest";
import { Assignment } from "../../../src/gen/mesh/v1/command.js";
import { WorkerDirectory } from "../../../src/queue/leader/worker-directory.js";
import { releaseInMs } from "../../../src/queue/leader/worker-trouble.js";

test("the announced release time is when the leader gives up on the worker", () => {
  const workers = new WorkerDirectory(600, 0, 1_000);
  const assignment = Assignment.decode(new Uint8Array());
  const running = { nodeId: "n2", fence: 1, assignedAtMs: 0, assignment, leaseMs: 30_000 };

  const leftMs =
    releaseInMs("n2", { workers, table: { ofNode: () => [running] }, nowMs: 5_000 }) ?? 0;

  expect(workers.isLost("n2", 5_000 + leftMs - 1, running.leaseMs)).toBe(false);
  expect(workers.isLost("n2", 5_000 + leftMs + 1, running.leaseMs)).toBe(true);
});
