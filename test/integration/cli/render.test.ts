// Tests that the `status --watch` display fits, for any mesh and terminal size.
import * as fc from "fast-check";
import { expect, test } from "vitest";
import { visibleLength } from "../../../src/cli/terminal/output.js";
import { renderView, type ViewState } from "../../../src/cli/watch/render.js";
import { meshFrame, meshNode } from "./fake-overview.js";

const NOW_MS = Date.UTC(2030, 0, 1);

function stateOf(nodes: number, queues: number, overrides: Partial<ViewState> = {}): ViewState {
  return {
    frame: meshFrame({
      nodes: Array.from({ length: nodes }, (_, at) => meshNode(`n${at + 1}`)),
    }),
    events: Array.from({ length: 30 }, (_, at) => ({
      ...{ id: String(at), atMs: NOW_MS },
      text: `sentence ${at}: n2 has heard no leader for 812 ms and asks whether it could win, as it may`,
    })),
    outage: undefined,
    queues: Array.from({ length: queues }, (_, at) => ({
      ...{ name: `queue-${at}-${"x".repeat(at % 50)}`, paused: false, throughput: [0, 1, null, 3] },
      counts: { scheduled: 0, pending: 1_234_567, running: 20, dead: 3 },
    })),
    throughput: Array.from({ length: 30 }, (_, at) => at),
    ...overrides,
  };
}

test("never exceeds the terminal's height, or its width if it has at least 80 columns", async () => {
  const sizes = fc.tuple(fc.integer({ min: 80, max: 240 }), fc.integer({ min: 16, max: 80 }));
  const meshes = fc.tuple(fc.integer({ min: 1, max: 50 }), fc.integer({ min: 0, max: 60 }));
  await fc.assert(
    fc.property(sizes, meshes, fc.boolean(), ([columns, rows], [nodes, queues], isStale) => {
      const outage = isStale ? { sinceMs: 0, reason: "no gateway answers" } : undefined;

      const lines = renderView(stateOf(nodes, queues, { outage }), { columns, rows }, NOW_MS);

      expect(lines.length).toBeLessThanOrEqual(rows);
      expect(Math.max(...lines.map(visibleLength))).toBeLessThanOrEqual(columns);
    }),
  );
});

test("shows nodes, queues and events on the smallest terminal", () => {
  const text = renderView(stateOf(3, 4), { columns: 80, rows: 24 }, NOW_MS).join("\n");

  for (const part of ["n1 ", "n2 ", "n3 ", "Redis", "queue-0", "sentence 29"]) {
    expect(text).toContain(part);
  }
});

test("shows the leader and lost nodes if not all nodes fit", () => {
  const state = stateOf(50, 1);
  const nodes = state.frame?.nodes.map((node) => {
    if (node.id === "n1") return meshNode("n1", { role: "follower" });
    if (node.id === "n47") return meshNode("n47", { role: "leader" });
    return node.id === "n33" ? meshNode("n33", { state: "lost" }) : node;
  });

  const frame = meshFrame({ nodes: nodes ?? [] });
  const text = renderView({ ...state, frame }, { columns: 80, rows: 24 }, NOW_MS).join("\n");

  expect(text).toMatch(/^n47 +leader/m);
  expect(text).toMatch(/^n33 +lost/m);
  expect(text).toMatch(/^and \d+ more nodes$/m);
});

test("a bar shows each log's applied, committed, durable and last index", () => {
  const log = { last: 32, durable: 24, commit: 16, applied: 8 };
  const nodes = [meshNode("n1", { log }), meshNode("n2", { log: { ...log, last: 24 } })];
  const frame = meshFrame({ nodes, redis: { connected: true, appliedIndex: 8 } });

  const lines = renderView({ ...stateOf(2, 0), frame }, { columns: 200, rows: 24 }, NOW_MS);

  const barOf = (name: string) =>
    lines
      .find((line) => line.startsWith(name))
      ?.split(" ")
      .at(-1);
  const part = (glyph: string) => glyph.repeat(16);
  expect(barOf("n1")).toBe(part("█") + part("▓") + part("▒") + part("░"));
  expect(barOf("n2")).toBe(part("█") + part("▓") + part("▒") + part("·"));
  expect(barOf("Redis")).toBe(part("█") + part("·").repeat(3));
});
