// Tests which node is chosen for reads.
import { afterEach, beforeEach, describe, expect, it, vi } from "vitest";
import { AVOID_MS } from "../../../../src/rpc/calls/fixed-limits.js";
import { Peers } from "../../../../src/rpc/calls/peers.js";

const members = ["a", "b"].map((id) => ({ id, address: `${id}:1` }));
let peers: Peers;
beforeEach(() => {
  vi.useFakeTimers({ toFake: ["performance"] });
  peers = new Peers({ records: () => [], formation: undefined });
  peers.learn({ members });
});
afterEach(() => vi.useRealTimers());

describe("reads", () => {
  it("avoid the leader", () => {
    for (const leader of ["a:1", "b:1", "a:1"]) expect(peers.pickForReads(leader)).not.toBe(leader);
  });

  it("go to the leader only while no other node responds", () => {
    peers.avoid("b:1");
    expect(peers.pickForReads("a:1")).toBe("a:1");
    vi.advanceTimersByTime(AVOID_MS - 1);
    expect(peers.pickForReads("a:1")).toBe("a:1");

    vi.advanceTimersByTime(1);

    expect(peers.pickForReads("a:1")).toBe("b:1");
  });

  it("go to any node if none has responded recently", () => {
    for (const { address } of members) peers.avoid(address);

    expect(["a:1", "b:1"]).toContain(peers.pickForReads("a:1"));
  });
});

describe("the order of addresses", () => {
  it("starts with the leader unless it is unreachable", () => {
    peers.recordReachability("b:1", true);
    expect(peers.reachableFirst("a:1")).toEqual(["a:1", "b:1"]);

    peers.recordReachability("a:1", false);
    vi.advanceTimersByTime(3_600_000);
    expect(peers.reachableFirst("a:1")).toEqual(["b:1", "a:1"]);

    peers.recordReachability("a:1", true);
    expect(peers.reachableFirst("a:1")).toEqual(["a:1", "b:1"]);
  });

  it("prefers one that has worked to one that never has, if both have failed", () => {
    peers.recordReachability("b:1", true);
    for (const { address } of members) peers.recordReachability(address, false);

    expect(peers.reachableFirst("a:1")).toEqual(["b:1", "a:1"]);
  });
});
