// Tests how a node reacts to a committed drain command.
import { describe, expect, test } from "vitest";
import { NodeDrain } from "../../../../src/node/assembly/node-worker.js";
import { DrainTable } from "../../../../src/queue/state/drain-table.js";
import { createLogger } from "../../../../src/platform/telemetry/logger.js";

const STARTED_MS = 1_000;

function drainOf(drains: DrainTable) {
  const actions: string[] = [];
  const drain = new NodeDrain({
    nodeId: "n1",
    startedAtMs: STARTED_MS,
    drains,
    yieldLeadership: () => actions.push("yield"),
    announce: () => actions.push("announce"),
    drainTasks: () => {
      actions.push("end work");
      return Promise.resolve();
    },
    logger: createLogger({ log: { level: "silent", format: "json" } }),
  });
  return { drain, actions };
}

const commitDrain = (drains: DrainTable, nodeId: string, startedAtMs: number): void =>
  drains.apply({
    atMs: 2_000,
    commands: [{ kind: { $case: "drainNode", value: { nodeId, startedAtMs } } }],
  });

describe("a draining node", () => {
  test("yields leadership, announces the drain and stops its work, exactly once", () => {
    const drains = new DrainTable();
    const { drain, actions } = drainOf(drains);
    drain.check();
    expect(actions).toEqual([]);

    commitDrain(drains, "n1", STARTED_MS);
    drain.check();
    drain.check();

    expect(actions).toEqual(["yield", "announce", "end work"]);
  });

  test("ignores a drain for another node or for an earlier process", () => {
    const drains = new DrainTable();
    const { drain, actions } = drainOf(drains);

    commitDrain(drains, "n2", STARTED_MS);
    commitDrain(drains, "n1", STARTED_MS - 500);
    drain.check();

    expect(actions).toEqual([]);
  });
});
