// Tests the estimates of other nodes' clocks.
import { describe, expect, test } from "vitest";
import { medianOfMajority, PeerClocks } from "../../../../src/queue/log-time/real-time.js";

describe("a peer's clock", () => {
  test("is estimated assuming that its reading is half a round trip old", () => {
    const peers = new PeerClocks();
    peers.record("n2", { wallMs: 50_000, roundTripMs: 200 }, 1_100);

    expect(peers.offsetMs("n2", 2_000)).toBe(49_000);
  });

  test("becomes unknown after a long silence", () => {
    const peers = new PeerClocks();
    peers.record("n2", { wallMs: 50_000, roundTripMs: 0 }, 1_000);

    expect(peers.offsetMs("n2", 16_000)).toBe(49_000);
    expect(peers.offsetMs("n2", 16_001)).toBeUndefined();
  });

  test("ignores a slower reading, unless that contradicts the estimate", () => {
    const peers = new PeerClocks();
    peers.record("n2", { wallMs: 50_000, roundTripMs: 2 }, 1_001);
    peers.record("n2", { wallMs: 50_100, roundTripMs: 1_000 }, 2_000);
    expect(peers.offsetMs("n2", 2_000)).toBe(49_000);

    peers.record("n2", { wallMs: 90_000, roundTripMs: 1_000 }, 2_000);
    expect(peers.offsetMs("n2", 2_000)).toBe(88_500);
  });

  test.each([
    [-1, 50_000],
    [20_001, 50_000],
    [NaN, 50_000],
    [1, NaN],
  ])("ignores a reading with a round trip of %d ms and a time of %d", (roundTripMs, wallMs) => {
    const peers = new PeerClocks();
    peers.record("n2", { wallMs, roundTripMs }, 1_000);

    expect(peers.offsetMs("n2", 1_000)).toBeUndefined();
  });
});

describe("the median of a majority's clocks", () => {
  test.each([
    [[5], 1, [5, 5]],
    [[5], 2, undefined],
    [[1, 9], 2, [1, 9]],
    [[5], 3, undefined],
    [[1, 9], 3, [1, 9]],
    [[9, 1, 2], 3, [2, 2]],
    [[1, 2], 4, undefined],
    [[1, 2, 400], 4, [2, 2]],
    [[1, 2, 400], 5, [2, 2]],
    [[400, 1, 300, 2, 3], 5, [3, 3]],
    [[], 0, undefined],
  ])("of %j among %d voters", (known, voters, expected) => {
    const median = medianOfMajority(known, voters);

    expect(median && [median.lowMs, median.highMs]).toEqual(expected);
  });
});
