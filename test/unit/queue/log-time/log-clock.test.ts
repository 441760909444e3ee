// Tests log time with clocks that jump, stop, sleep and disagree.
import * as fc from "fast-check";
import { beforeEach, describe, expect, test } from "vitest";
import {
  type ClockEvent,
  MAX_SLEW_RATE,
  LogClock,
  MIN_SLEW_RATE,
  logTimeReasons,
} from "../../../../src/queue/log-time/log-clock.js";
import { FakeClocks } from "../../../support/fake-clocks.js";

const NOW_MS = Date.parse("2027-01-01T00:00:00Z");
const SECOND_MS = 1_000;
const MINUTE_MS = 60 * SECOND_MS;
const DAY_MS = 86_400 * SECOND_MS;

let clocks: FakeClocks;
let events: ClockEvent[];
let voters: string[];
/** How far each other voter's clock is ahead of real time. */
let peerOffsetsMs: Map<string, number>;
let realMs: number;
let clock: LogClock;

beforeEach(() => {
  clocks = new FakeClocks(NOW_MS);
  events = [];
  voters = ["n1"];
  peerOffsetsMs = new Map();
  realMs = NOW_MS;
  clock = new LogClock({
    nodeId: "n1",
    clocks,
    voters: () => voters,
    onEvent: (event) => events.push(event),
  });
});

/** Adds other voters, whose clocks are initially correct. */
function setPeers(...ids: readonly string[]): void {
  voters = ["n1", ...ids];
  peerOffsetsMs = new Map(ids.map((id) => [id, 0]));
  receivePeerReadings();
}

function receivePeerReadings(): void {
  for (const [id, aheadMs] of peerOffsetsMs) {
    clock.recordPeerSample(id, { wallMs: realMs + aheadMs, roundTripMs: 0 });
  }
}

/** Advances time while receiving the other voters' readings, and returns log time. */
function advance(ms: number, stepMs = 100): number {
  for (let remainingMs = ms; remainingMs > 0; remainingMs -= stepMs) {
    clocks.advance(Math.min(stepMs, remainingMs));
    realMs += Math.min(stepMs, remainingMs);
    receivePeerReadings();
    clock.now();
  }
  return clock.now();
}

/** Becomes the leader, with the log's last timestamp `timestampAgeMs` old, and returns log time. */
function becomeLeader(timestampAgeMs = 0): number {
  clock.recordTimestamp(realMs - timestampAgeMs);
  clock.startLeading();
  return clock.now();
}

const eventKinds = (): string[] => events.map(({ kind }) => kind);
const reasons = (): string[] => {
  const state = clock.state();
  return state === undefined ? ["it does not lead"] : logTimeReasons(state);
};

describe("log time", () => {
  test("equals real time if the clocks are correct", () => {
    setPeers("n2", "n3");
    becomeLeader();

    expect(advance(10 * SECOND_MS)).toBe(NOW_MS + 10 * SECOND_MS);
    expect(events).toEqual([]);
    expect(reasons()).toEqual([]);
  });

  test("catches up before the first timestamp if the mesh was down for a year", () => {
    setPeers("n2", "n3");

    expect(becomeLeader(365 * DAY_MS)).toBe(NOW_MS);
    expect(events).toEqual([{ kind: "confirmed", byMs: 365 * DAY_MS }]);
    expect(reasons()).toEqual([]);
  });

  test("of a new mesh starts from the majority's clocks, or from the node's own", () => {
    clock.startLeading();
    expect(clock.now()).toBe(NOW_MS);

    clocks.stepWallClock(400 * DAY_MS);
    clock = new LogClock({ nodeId: "n1", clocks, voters: () => voters, onEvent: () => undefined });
    setPeers("n2", "n3");
    clock.startLeading();
    expect(clock.now()).toBe(NOW_MS);
  });

  test("follows the node's clock immediately if the only voter was down for a year", () => {
    expect(becomeLeader(365 * DAY_MS)).toBe(NOW_MS);
  });

  test("continues from the last timestamp until a majority's clocks are known", () => {
    voters = ["n1", "n2", "n3"];
    expect(becomeLeader(DAY_MS)).toBe(NOW_MS - DAY_MS);
    expect(advance(5 * SECOND_MS)).toBe(NOW_MS - DAY_MS + 5 * SECOND_MS);

    setPeers("n2");

    expect(advance(SECOND_MS)).toBe(NOW_MS + 6 * SECOND_MS);
  });

  test("on a non-leader that has seen no timestamp is its own clock", () => {
    clocks.advance(SECOND_MS);

    expect(clock.now()).toBe(NOW_MS + SECOND_MS);
  });

  test("advances from the newest timestamp while another node leads", () => {
    clock.recordTimestamp(NOW_MS);
    advance(5 * SECOND_MS);

    expect(clock.now()).toBe(NOW_MS + 5 * SECOND_MS);
  });

  test("runs at most 25% faster to close a small gap", () => {
    setPeers("n2", "n3");
    becomeLeader();
    clocks.stepWallClock(10 * SECOND_MS);
    for (const id of peerOffsetsMs.keys()) peerOffsetsMs.set(id, 10 * SECOND_MS);

    expect(advance(20 * SECOND_MS)).toBeCloseTo(NOW_MS + 25 * SECOND_MS, -3);
    expect(advance(40 * SECOND_MS)).toBe(NOW_MS + 70 * SECOND_MS);
    expect(events).toEqual([]);
  });
});

describe("a leader whose clock is wrong", () => {
  test.each([400 * DAY_MS, -400 * DAY_MS, -MINUTE_MS, MINUTE_MS])(
    "by %i ms for six seconds uses the other clocks",
    (byMs) => {
      setPeers("n2", "n3");
      becomeLeader();
      clocks.stepWallClock(byMs);

      expect(advance(6 * SECOND_MS)).toBe(NOW_MS + 6 * SECOND_MS);
      clocks.stepWallClock(-byMs);
      expect(advance(6 * SECOND_MS)).toBe(NOW_MS + 12 * SECOND_MS);
    },
  );

  test("is reported once, and for as long as it is wrong", () => {
    setPeers("n2", "n3");
    becomeLeader();
    clocks.stepWallClock(400 * DAY_MS);
    advance(30 * SECOND_MS);

    expect(reasons()).toEqual([
      "the clock of node n1 is 400 days ahead and is being ignored: correct it",
    ]);
    expect(eventKinds()).toEqual(["astray"]);
    expect(clock.clockAheadMs("n1")).toBe(400 * DAY_MS);

    clocks.stepWallClock(-400 * DAY_MS);
    advance(SECOND_MS);
    expect(reasons()).toEqual([]);
    expect(eventKinds()).toEqual(["astray", "right-again"]);
  });

  test("at its election also uses the other clocks", () => {
    clocks.stepWallClock(400 * DAY_MS);
    setPeers("n2", "n3");

    expect(becomeLeader(DAY_MS)).toBe(NOW_MS);
    expect(reasons()).toEqual([expect.stringContaining("node n1 is 400 days ahead")]);
  });

  test("has no effect with two voters, because either clock could be right", () => {
    setPeers("n2");
    becomeLeader();
    clocks.stepWallClock(400 * DAY_MS);
    expect(advance(5 * MINUTE_MS)).toBe(NOW_MS + 5 * MINUTE_MS);

    peerOffsetsMs.set("n2", -400 * DAY_MS);
    expect(advance(5 * MINUTE_MS)).toBe(NOW_MS + 10 * MINUTE_MS);
  });

  test("uses the correct clocks if two of five are wrong", () => {
    setPeers("n2", "n3", "n4", "n5");
    peerOffsetsMs.set("n2", 400 * DAY_MS);
    peerOffsetsMs.set("n3", -DAY_MS);
    becomeLeader();

    expect(advance(SECOND_MS)).toBe(NOW_MS + SECOND_MS);
    expect(reasons()).toHaveLength(2);
  });
});

describe("a jump in a majority's clocks", () => {
  const shiftAllClocks = (byMs: number): void => {
    clocks.stepWallClock(byMs);
    realMs += byMs;
    receivePeerReadings();
  };

  test("is ignored if it lasts only six seconds", () => {
    setPeers("n2", "n3");
    becomeLeader();
    shiftAllClocks(400 * DAY_MS);
    expect(advance(6 * SECOND_MS)).toBe(NOW_MS + 6 * SECOND_MS);
    expect(reasons()[0]).toBe(
      "the clocks were set forward by 400 days; log time ignores the change unless it lasts for 10 seconds",
    );
    shiftAllClocks(-400 * DAY_MS);

    expect(advance(MINUTE_MS)).toBe(NOW_MS + 66 * SECOND_MS);
    expect(eventKinds().filter((kind) => kind === "refused")).toHaveLength(1);
    expect(reasons()).toEqual([]);
  });

  test("is followed once it has lasted ten seconds", () => {
    setPeers("n2", "n3");
    becomeLeader();
    shiftAllClocks(400 * DAY_MS);

    expect(advance(11 * SECOND_MS)).toBe(NOW_MS + 400 * DAY_MS + 11 * SECOND_MS);
    expect(eventKinds()).toContain("followed");
    expect(clock.state()?.rejectedJumpCount).toBe(1);
  });

  test("backwards slows log time but never stops it", () => {
    setPeers("n2", "n3");
    becomeLeader();
    shiftAllClocks(-MINUTE_MS);

    expect(advance(100 * SECOND_MS)).toBeCloseTo(NOW_MS + 100 * SECOND_MS * MIN_SLEW_RATE, -3);
    expect(advance(200 * SECOND_MS)).toBeCloseTo(NOW_MS + 240 * SECOND_MS, -3);
    expect(advance(MINUTE_MS)).toBe(NOW_MS + 300 * SECOND_MS);
  });
});

describe("a single voter's clock", () => {
  test("is ignored if it is ahead for only six seconds", () => {
    becomeLeader();
    clocks.stepWallClock(400 * DAY_MS);
    advance(6 * SECOND_MS);
    clocks.stepWallClock(-400 * DAY_MS);

    expect(advance(MINUTE_MS)).toBe(NOW_MS + 66 * SECOND_MS);
    expect(eventKinds()).toEqual(["refused"]);
  });

  test("is followed once a jump has lasted a minute", () => {
    becomeLeader();
    clocks.stepWallClock(DAY_MS);

    expect(advance(59 * SECOND_MS)).toBe(NOW_MS + 59 * SECOND_MS);
    expect(reasons()).toEqual([expect.stringContaining("unless it lasts for 60 seconds")]);
    expect(advance(2 * SECOND_MS)).toBe(NOW_MS + DAY_MS + 61 * SECOND_MS);
    expect(eventKinds()).toEqual(["refused", "followed"]);
  });

  test("is not trusted just because the node is re-elected", () => {
    becomeLeader();
    clocks.stepWallClock(400 * DAY_MS);
    advance(SECOND_MS);
    clock.stopLeading();
    clock.startLeading();

    expect(advance(SECOND_MS)).toBe(NOW_MS + 2 * SECOND_MS);
  });
});

describe("log time that an earlier version left 400 days ahead", () => {
  test("runs slower and reports the offset", () => {
    setPeers("n2", "n3");
    const fromMs = becomeLeader(-400 * DAY_MS);
    expect(fromMs).toBe(NOW_MS + 400 * DAY_MS);

    expect(advance(100 * SECOND_MS)).toBe(fromMs + 80 * SECOND_MS);
    expect(reasons()).toEqual([
      "log time is 400 days ahead of real time and runs slower until they match",
    ]);
    expect(clock.state()?.aheadMs).toBe(400 * DAY_MS - 20 * SECOND_MS);
    expect(events).toEqual([{ kind: "confirmed", byMs: -400 * DAY_MS }]);
  });
});

describe("after a machine sleeps", () => {
  test("log time catches up ten seconds after all voters wake", () => {
    setPeers("n2", "n3");
    becomeLeader();
    clocks.suspend(8 * 3_600 * SECOND_MS);
    realMs += 8 * 3_600 * SECOND_MS;

    advance(30 * SECOND_MS);

    expect(clock.now()).toBe(realMs);
  });

  test("log time catches up a minute after a single voter wakes", () => {
    becomeLeader();
    clocks.suspend(DAY_MS);
    realMs += DAY_MS;

    expect(advance(2 * MINUTE_MS)).toBe(realMs);
  });

  test("log time closes a short gap gradually", () => {
    becomeLeader();
    clocks.suspend(20 * SECOND_MS);
    realMs += 20 * SECOND_MS;

    expect(advance(90 * SECOND_MS)).toBe(realMs);
    expect(events).toEqual([]);
  });
});

test("log time never goes back or stops, and stays near real time while one clock is wrong", async () => {
  const change = fc.record({
    node: fc.constantFrom("n1", "n2", "n3"),
    byMs: fc.constantFrom(
      400 * DAY_MS,
      -400 * DAY_MS,
      -MINUTE_MS,
      30 * SECOND_MS,
      5,
      -5,
      2 * MINUTE_MS,
    ),
    forMs: fc.integer({ min: 1, max: 9_000 }),
    isReElected: fc.boolean(),
  });
  await fc.assert(
    fc.property(fc.array(change, { maxLength: 20 }), (changes) => {
      clocks = new FakeClocks(NOW_MS);
      realMs = NOW_MS;
      clock = new LogClock({
        nodeId: "n1",
        clocks,
        voters: () => voters,
        onEvent: () => undefined,
      });
      setPeers("n2", "n3");
      let lastMs = becomeLeader();
      // One clock at a time is wrong.
      for (const { node, byMs, forMs, isReElected } of changes) {
        const shiftClock = (ms: number): void => {
          if (node === "n1") clocks.stepWallClock(ms);
          else peerOffsetsMs.set(node, (peerOffsetsMs.get(node) ?? 0) + ms);
        };
        shiftClock(byMs);
        if (isReElected) {
          clock.recordTimestamp(lastMs);
          clock.stopLeading();
          clock.startLeading();
        }
        const nextMs = advance(forMs, 50);
        expect(nextMs - lastMs).toBeGreaterThanOrEqual(Math.floor(forMs * MIN_SLEW_RATE) - 1);
        expect(nextMs - lastMs).toBeLessThanOrEqual(Math.ceil(forMs * MAX_SLEW_RATE) + 1);
        expect(Math.abs(nextMs - realMs)).toBeLessThan(MINUTE_MS);
        shiftClock(-byMs);
        lastMs = advance(1_000, 50);
      }
    }),
  );
});
