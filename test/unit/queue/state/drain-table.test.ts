// Tests which process of a node a drain decision applies to.
import { describe, expect, test } from "vitest";
import { DrainTable, MAX_DRAINS } from "../../../../src/queue/state/drain-table.js";

function tableWith(...drains: readonly (readonly [string, number, number])[]): DrainTable {
  const table = new DrainTable();
  for (const [nodeId, startedAtMs, atMs] of drains) {
    table.apply({
      atMs,
      commands: [{ kind: { $case: "drainNode", value: { nodeId, startedAtMs } } }],
    });
  }
  return table;
}

describe("a drain decision", () => {
  test("applies to the process that was running, and not to other nodes", () => {
    const table = tableWith(["n1", 1_000, 5_000]);

    expect(table.isDrained("n1", 1_000)).toBe(true);
    expect(table.isDrained("n2", 1_000)).toBe(false);
  });

  test("does not apply to a later process with the same id", () => {
    expect(tableWith(["n1", 1_000, 5_000]).isDrained("n1", 6_000)).toBe(false);
  });

  test("applies while no process is known", () => {
    expect(tableWith(["n1", 1_000, 5_000]).isDrained("n1", undefined)).toBe(true);
    expect(new DrainTable().isDrained("n1", undefined)).toBe(false);
  });

  test("made without a known process applies to any that started before it", () => {
    const table = tableWith(["n1", 0, 5_000]);

    expect(table.isDrained("n1", 4_999)).toBe(true);
    expect(table.isDrained("n1", 5_001)).toBe(false);
  });

  test("is replaced by a newer one for the same node", () => {
    const table = tableWith(["n1", 1_000, 5_000], ["n1", 6_000, 9_000]);

    expect(table.isDrained("n1", 1_000)).toBe(false);
    expect(table.isDrained("n1", 6_000)).toBe(true);
  });

  test("survives a snapshot, and the oldest is evicted at the limit", () => {
    const drains = Array.from({ length: MAX_DRAINS + 1 }, (_, at) => [`n${at}`, 1, 2] as const);
    const table = tableWith(...drains);
    const restored = new DrainTable();
    restored.restore(table.toSnapshot());

    expect(restored.toSnapshot()).toEqual(table.toSnapshot());
    expect(restored.isDrained("n0", 1)).toBe(false);
    expect(restored.isDrained("n1", 1)).toBe(true);
  });
});
