// Tests how the leader decides whether a follower is alive and caught up.
import { describe, expect, test } from "vitest";
import { MemberWatch } from "../../../../src/node/membership/member-watch.js";
import { type RaftStatus, logIndex, nodeId } from "../../../../src/raft/index.js";

const CHECK_INTERVAL_MS = 100;

class Follower {
  readonly watch = new MemberWatch({ aliveWithinMs: 800, roundMs: 400 });
  last = 1_000;
  match = 0;

  runChecks(
    count: number,
    { responds, entriesPerCheck = 0 }: { responds: boolean; entriesPerCheck?: number },
  ): void {
    for (let check = 0; check < count; check += 1) {
      this.match = Math.min(this.last, this.match + entriesPerCheck);
      const peer: RaftStatus["peers"][number] = {
        id: nodeId("n2"),
        match: logIndex(this.match),
        next: logIndex(this.match + 1),
        state: "replicate",
        recentActive: responds,
        inflightMessages: 0,
        inflightBytes: 0,
        snapshotOffset: undefined,
      };
      this.watch.observe({ peers: [peer], lastIndex: logIndex(this.last) }, CHECK_INTERVAL_MS);
    }
  }

  get state() {
    return this.watch.stateOf("n2");
  }
}

describe("a follower", () => {
  test("counts as silent until its first response", () => {
    const follower = new Follower();
    follower.runChecks(3, { responds: false });
    expect(follower.state).toMatchObject({ alive: false, silentForMs: 300 });

    follower.runChecks(1, { responds: true });
    expect(follower.state).toMatchObject({ alive: true, silentForMs: 0 });
  });

  test("counts as silent only after a timeout, and as alive again from its next response", () => {
    const follower = new Follower();
    follower.runChecks(20, { responds: true });
    follower.runChecks(8, { responds: false });
    expect(follower.state).toMatchObject({ alive: true, aliveForMs: 2_800 });

    follower.runChecks(1, { responds: false });
    expect(follower.state).toMatchObject({ alive: false, aliveForMs: 0, silentForMs: 900 });

    follower.runChecks(1, { responds: true });
    expect(follower.state).toMatchObject({ alive: true, aliveForMs: 100 });
  });

  test("has caught up once a round takes no longer than an election timeout", () => {
    const follower = new Follower();
    follower.runChecks(9, { responds: true, entriesPerCheck: 100 });
    expect(follower.state.caughtUp).toBe(false);

    // The first round finishes, but too slowly. The second covers only the entries appended since, and is
    // short.
    follower.last = 1_200;
    follower.runChecks(1, { responds: true, entriesPerCheck: 100 });
    expect(follower.state.caughtUp).toBe(false);
    follower.runChecks(2, { responds: true, entriesPerCheck: 100 });
    expect(follower.state.caughtUp).toBe(true);
  });

  test("is no longer caught up when the log grows faster than it replicates", () => {
    const follower = new Follower();
    follower.runChecks(20, { responds: true, entriesPerCheck: 1_000 });
    expect(follower.state.caughtUp).toBe(true);

    follower.last = 100_000;
    follower.runChecks(6, { responds: true, entriesPerCheck: 10 });
    expect(follower.state.caughtUp).toBe(false);
  });

  test("is neither alive nor caught up if it is not a member", () => {
    expect(new Follower().state).toEqual({
      alive: false,
      aliveForMs: 0,
      silentForMs: 0,
      caughtUp: false,
    });
  });
});
