// Tests the measurement of packet loss on simulated links, with seeded randomness.
import { expect, test } from "vitest";
import { PacketLoss } from "../../../../src/node/fitness/packet-loss.js";
import { Prng } from "../../../simulation/raft/prng.js";

const PEERS = new Map([
  ["a", "a:50051"],
  ["b", "b:50051"],
]);

/** @param loss the share of packets lost in each direction, by peer */
function linksWith(loss: Record<string, number>) {
  const random = new Prng(1);
  const state = { nowMs: 0, handshakes: 0 };
  const meter = new PacketLoss(
    () => state.nowMs,
    ({ host }) => {
      state.handshakes += 1;
      return Promise.resolve(!random.chance(1 - (1 - (loss[host] ?? 0)) ** 2));
    },
  );
  /** Returns the lossy peers after each second. */
  const run = async (seconds: number, isSuspect = true): Promise<string[]> => {
    const results = [];
    for (let second = 0; second < seconds; second += 1, state.nowMs += 1_000) {
      await meter.check(PEERS, isSuspect);
      results.push(meter.lossyPeers.join());
    }
    return results;
  };
  return { state, run };
}

test.each([
  [0.3, 1],
  [0.1, 3],
])(
  "a link that loses %s is found within %s bursts, and cleared by a clean one",
  async (share, bursts) => {
    const loss = { a: share };
    const { run } = linksWith(loss);

    expect((await run(bursts)).at(-1)).toBe("a");
    loss.a = 0;
    expect(await run(1, false)).toEqual([""]);
  },
);

test.each<Record<string, number>>([
  { a: 0.01 },
  { a: 0.05, b: 0.05 },
  { a: 0.3, b: 0.3 },
  { a: 1 },
])("no link is blamed in ten minutes of %j", async (loss) => {
  expect(new Set(await linksWith(loss).run(600))).toEqual(new Set([""]));
});

test("a working mesh sends no probes, and an overloaded one few", async () => {
  const { state, run } = linksWith({});

  await run(60, false);
  expect(state.handshakes).toBe(0);
  await run(60);
  expect(state.handshakes).toBe(20 * 48);
});
