// Tests the overview's event ordering across nodes, its timeline and its frames.
import { describe, expect, test } from "vitest";
import type { FrameContent, EventContent } from "../../../src/contract/resources/overview.js";
import { leadershipOf } from "../../../src/gateway/overview/build-frame.js";
import { differences } from "../../../src/gateway/overview/differences.js";
import { TaskRates } from "../../../src/gateway/overview/overview.js";
import { ReorderBuffer } from "../../../src/gateway/overview/reorder-buffer.js";
import { Timeline } from "../../../src/gateway/overview/timeline.js";
import { LinkRule } from "../../../src/gen/mesh/v1/chaos_service.js";
import { type NodeHappening, NodeStanding } from "../../../src/gen/mesh/v1/node_watch.js";
import { FakeMesh } from "../../support/gateway/fake-mesh.js";

const EMPTY_STATUS = NodeStanding.decode(new Uint8Array());
const FAR_FUTURE = Number.POSITIVE_INFINITY;

function eventAt(atMs: number, text = String(atMs)): EventContent {
  const description = { kind: "process", text, concept: null, section: null, facts: {} } as const;
  return { atMs, nodeId: null, term: null, ...description };
}

function frame(overrides: Partial<FrameContent> = {}): FrameContent {
  return {
    atMs: Date.now(),
    mesh: "test",
    health: { status: "healthy", reasons: [] },
    term: 1,
    leaderId: "n1",
    nodes: [],
    links: [],
    redis: { connected: true, appliedIndex: 1, error: null },
    rates: new TaskRates().update(undefined, 0, 0),
    counts: null,
    chaos: { enabled: false, processes: false },
    readOnly: false,
    ...overrides,
  };
}

function linkCut(from: string, to: string): NodeHappening["kind"] {
  const rule = { ...LinkRule.decode(new Uint8Array()), from, to, cut: true };
  return { $case: "linkChanged", value: { rule } };
}

describe("events from several nodes", () => {
  test("are ordered by when they happened, not when they arrived", () => {
    const buffer = new ReorderBuffer();
    for (const atMs of [30, 10, 20]) buffer.add(eventAt(atMs));

    expect(buffer.takeReady(performance.now())).toEqual([]);
    expect(buffer.takeReady(FAR_FUTURE).map(({ atMs }) => atMs)).toEqual([10, 20, 30]);
    expect(buffer.takeReady(FAR_FUTURE)).toEqual([]);
  });

  test("report a link cut in both directions once", () => {
    const buffer = new ReorderBuffer();
    for (const [nodeId, to] of [
      ["n1", "n2"],
      ["n2", "n1"],
      ["n1", "n3"],
    ] as const) {
      const happening = { sequence: 1, atMs: 5, term: 1, kind: linkCut(nodeId, to) };
      buffer.addNodeEvent({ nodeId, atMs: 5, event: happening });
    }

    expect(buffer.takeReady(FAR_FUTURE).map(({ text }) => text)).toEqual([
      "The link between n1 and n2 is cut (injected fault)",
      "The link from n1 to n3 is cut (injected fault)",
    ]);
  });
});

describe("the timeline", () => {
  const readIds = async (timeline: Timeline, after?: string): Promise<string[]> => {
    const iterator = timeline.follow(after, new AbortController().signal)[Symbol.asyncIterator]();
    const { value } = (await iterator.next()) as IteratorYieldResult<string>;
    return Array.from(value.matchAll(/^id: (\S+)$/gm), ([, id = ""]) => id);
  };

  test("resumes after this gateway's ID, and restarts after another gateway's", async () => {
    const timeline = new Timeline();
    for (const atMs of [1, 2, 3]) timeline.addEvent(eventAt(Date.now() + atMs));
    const [first, ...others] = await readIds(timeline);

    expect(await readIds(timeline, first)).toEqual(others);
    expect(await readIds(timeline, "abc-2")).toEqual([first, ...others]);
  });

  test("keeps one frame every two seconds if only the numbers differ", async () => {
    const timeline = new Timeline();
    const startMs = Date.now();
    for (let at = 0; at <= 20; at += 1) timeline.addFrame(frame({ atMs: startMs + at * 250 }), "a");
    timeline.addFrame(frame({ atMs: startMs + 5_100 }), "another leads");

    // The frames at 0, 2 and 4 s, the last similar frame, and the different one.
    expect(await readIds(timeline)).toHaveLength(5);
  });

  test("is sent in pieces, so that little is buffered for a slow reader", async () => {
    const timeline = new Timeline();
    const text = "x".repeat(40_000);
    for (let at = 0; at < 3; at += 1) timeline.addEvent({ ...eventAt(Date.now()), text });
    const pieces: string[] = [];
    for await (const piece of timeline.follow(undefined, new AbortController().signal)) {
      if (pieces.push(piece) === 2) break;
    }

    expect(pieces.map((piece) => piece.match(/^event/gm)?.length)).toEqual([2, 1]);
  });

  test("keeps only the last ten minutes", async () => {
    const timeline = new Timeline();
    timeline.addEvent(eventAt(Date.now() - 700_000));
    timeline.addEvent(eventAt(Date.now()));

    expect(await readIds(timeline)).toHaveLength(1);
  });
});

describe("a frame", () => {
  test("follows the newest term and ignores a partitioned leader", () => {
    const nodeReport = (term: number, leaderId: string) => ({
      nodeStatus: { ...EMPTY_STATUS, term, leaderId },
      silentForMs: undefined,
    });

    expect(leadershipOf([nodeReport(4, "n1"), nodeReport(5, ""), nodeReport(5, "n2")])).toEqual({
      term: 5,
      leaderId: "n2",
    });
    expect(
      leadershipOf([{ ...nodeReport(5, "n2"), silentForMs: 3_000 }, nodeReport(4, "")]),
    ).toEqual({
      term: 4,
      leaderId: null,
    });
  });

  test("yields events for changes that no node reports", () => {
    const degraded = { status: "degraded", reasons: [{ code: "x", message: "it rains" }] } as const;
    const redis = { connected: false, appliedIndex: 1, error: "down" };

    expect(differences(frame(), frame())).toEqual([]);
    expect(differences(frame(), frame({ health: degraded, redis }))).toEqual([
      { kind: "redis", connected: false },
      { kind: "health", status: "degraded", reason: "it rains" },
    ]);
  });

  test("measures rates over at least a second, and keeps them when the counting process changes", () => {
    const rates = new TaskRates();
    const statusWith = (submitted: number): NodeStanding => ({
      ...EMPTY_STATUS,
      totals: { submitted, started: 0, completed: 0, failed: 0 },
    });
    rates.update(statusWith(100), 1, 0);

    expect(rates.update(statusWith(300), 1, 500).submittedPerSecond).toBe(0);
    expect(rates.update(statusWith(500), 1, 2_000).submittedPerSecond).toBe(200);
    expect(rates.update(statusWith(7), 2, 4_000).submittedPerSecond).toBe(200);
    expect(rates.update(statusWith(9), 2, 6_000).submittedPerSecond).toBe(1);
  });
});

test("GET /overview rejects an invalid ID, and returns 503 before the first frame", async () => {
  const mesh = await FakeMesh.start();
  const headers = { accept: "application/json" };

  const invalid = await mesh.app.inject({ url: "/overview?since=yesterday", headers });
  const early = await mesh.app.inject({ url: "/overview", headers });
  await mesh.close();

  expect([invalid.statusCode, invalid.json<{ field: string }>().field]).toEqual([422, "since"]);
  expect([early.statusCode, early.json<{ code: string }>().code]).toEqual([503, "not_ready"]);
});
