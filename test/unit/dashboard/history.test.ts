// Tests the dashboard's ten-minute history and its reconstruction of the mesh at any point.
import { describe, expect, test } from "vitest";
import type { Frame, OverviewEvent } from "../../../src/contract/resources/overview.js";
import { History } from "../../../src/dashboard/state/history.js";

const START_MS = 1_800_000_000_000;
let lastId = 0;

function frame(atMs: number, overrides: Partial<Frame> = {}, gateway = "g"): Frame {
  lastId += 1;
  const node = { id: "n1", role: "follower", term: 1 };
  const rest = { term: 1, leaderId: null, nodes: [node], links: [], ...overrides };
  return { id: `${gateway}-${lastId}`, atMs, ...rest } as unknown as Frame;
}

function meshEvent(
  atMs: number,
  overrides: Partial<OverviewEvent> = {},
  gateway = "g",
): OverviewEvent {
  lastId += 1;
  const rest = { nodeId: "n1", term: 2, kind: "campaign", facts: {}, ...overrides };
  return { id: `${gateway}-${lastId}`, atMs, ...rest } as unknown as OverviewEvent;
}

describe("the history", () => {
  test("keeps ten minutes, however long the page is open", () => {
    const history = new History();

    for (let minute = 0; minute <= 60; minute += 1) {
      history.addFrame(frame(START_MS + minute * 60_000), 100);
      history.addEvent(meshEvent(START_MS + minute * 60_000 + 1));
    }

    expect(history.frames()).toHaveLength(10);
    expect(history.events).toHaveLength(10);
  });

  test("ignores duplicates from another gateway", () => {
    const history = new History();
    history.addFrame(frame(START_MS), 100);
    history.addEvent(meshEvent(START_MS));

    history.addEvent(meshEvent(START_MS - 5, {}, "other"));
    history.addFrame(frame(START_MS, {}, "other"), 100);
    history.addFrame(frame(START_MS + 1, {}, "other"), 100);

    expect(history.frames().map(({ atMs }) => atMs)).toEqual([START_MS, START_MS + 1]);
    expect(history.events).toHaveLength(1);
  });

  test("continues if the gateway's clock is set back", () => {
    const history = new History();
    history.addFrame(frame(START_MS), 100);
    history.addFrame(frame(START_MS + 3_600_000), 100);

    history.addFrame(frame(START_MS + 1_000), 100);

    expect(history.newest?.atMs).toBe(START_MS + 1_000);
  });

  test("gives each event a unique timestamp", () => {
    const history = new History();

    for (let time = 0; time < 3; time += 1) history.addEvent(meshEvent(START_MS + 0.123));

    const times = history.events.map(({ atMs }) => atMs);
    expect(new Set(times).size).toBe(3);
    expect(times).toEqual(times.map((atMs) => Number(String(atMs))));
  });
});

test("each step of an election has its own view, even if all fall within one frame", () => {
  const history = new History();
  history.addFrame(frame(START_MS), 100);
  history.addEvent(meshEvent(START_MS + 1_000, { kind: "pre-vote" }));
  history.addEvent(meshEvent(START_MS + 1_010, { kind: "campaign" }));
  history.addEvent(meshEvent(START_MS + 1_020, { kind: "leader" }));
  // By the gateway's clock, this frame precedes the node's report that it won.
  const leaderFields = { leaderId: "n1", term: 2, nodes: [{ id: "n1", role: "leader", term: 2 }] };
  history.addFrame(frame(START_MS + 1_005, leaderFields as unknown as Partial<Frame>), 100);

  const roles = [0, 1_000, 1_010, 1_020, 9_000].map(
    (afterMs) => history.frameAt(START_MS + afterMs)?.nodes[0]?.role,
  );

  expect(roles).toEqual(["follower", "pre-candidate", "candidate", "leader", "leader"]);
});

test("events during startup are applied to the oldest frame", () => {
  const history = new History();
  for (const atMs of [START_MS, START_MS + 700])
    history.addEvent(meshEvent(atMs, { kind: "lease-gained" }));
  history.addFrame(frame(START_MS + 300), 100);

  history.addEvent(meshEvent(START_MS + 1_400, { kind: "process", facts: { kind: "killed" } }));

  expect(history.frameAt(START_MS + 1_400)?.nodes[0]?.state).toBe("stopped");
  expect(history.frameAt(START_MS + 1_300)?.nodes[0]?.state).toBe("active");
});
