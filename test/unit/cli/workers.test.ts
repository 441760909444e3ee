// Tests the table that `taskmesh workers` prints.
import { expect, test } from "vitest";
import { workerTable } from "../../../src/cli/commands/cluster/status.js";
import { WORKER, type WorkerJson } from "../../../src/contract/resources/cluster.js";

test("shows no slots or pid for a node that has never contacted the leader", () => {
  const silent = {
    id: "n1",
    address: "127.0.0.1:1",
    role: "follower",
    state: "lost",
    labels: [],
  } as const;
  const unknown = { running: 0, concurrency: 0, completed: 7, failed: 0, pid: 0, host: "" };

  const [, line] = workerTable([{ ...(WORKER.sample as WorkerJson), ...silent, ...unknown }]);

  expect(line).toMatch(/lost +0\/\? +7 +0 +\?$/);
});
