// The table of `taskmesh workers`.
import { expect, test } from "vitest";
import { workerTable } from "../../src/cli/commands/cluster/status.js";

test("a node that the leader has never heard shows neither slots nor a process", () => {
  const silent = { id: "n1", address: "127.0.0.1:1", role: "follower", state: "lost", labels: [] };
  const unknown = { running: 0, concurrency: 0, completed: 7, failed: 0, pid: 0 };

  const [, line] = workerTable([{ ...silent, ...unknown }]);

  expect(line).toMatch(/lost +0\/\? +7 +0 +\?$/);
});
