// Tests how a leader tracks a follower's replication progress and in-flight window.
import { describe, expect, it } from "vitest";
import { InvariantViolation, logIndex, term } from "../../../../src/raft/core/index.js";
import { InflightWindow } from "../../../../src/raft/core/inflight.js";
import { emptyMembership } from "../../../../src/raft/core/membership.js";
import { Progress } from "../../../../src/raft/core/progress.js";

const index = logIndex;

function newProgress(next: number): Progress {
  return new Progress(index(next), undefined, 2, 100);
}

describe("an in-flight window", () => {
  it("is full at its message limit", () => {
    const window = new InflightWindow(2, 1000);
    window.add(index(3), 1);
    expect(window.isFull()).toBe(false);
    window.add(index(5), 1);
    expect(window.isFull()).toBe(true);
    expect(() => window.add(index(6), 1)).toThrow(InvariantViolation);
  });

  it("accepts one message that exceeds its byte limit, and is then full", () => {
    const window = new InflightWindow(10, 100);
    window.add(index(3), 99);
    window.add(index(4), 500);
    expect(window.isFull()).toBe(true);
    expect(window.bytes).toBe(599);
  });

  it("frees only the messages that an acknowledgement fully covers", () => {
    const window = new InflightWindow(10, 100);
    window.add(index(3), 10);
    window.add(index(5), 20);
    window.add(index(8), 30);
    window.freeUpTo(index(7));
    expect(window.messages).toBe(1);
    expect(window.bytes).toBe(30);
    window.freeUpTo(index(2));
    expect(window.messages).toBe(1);
    window.freeUpTo(index(8));
    expect(window.messages).toBe(0);
    expect(window.bytes).toBe(0);
  });
});

describe("a follower in probe state", () => {
  it("is sent one append at a time", () => {
    const progress = newProgress(5);
    progress.recordSent(index(6), 20, index(4));
    expect(progress.isPaused()).toBe(true);
    expect(progress.next).toBe(5);
  });

  it("is probed at the leader's estimate after a rejection", () => {
    const progress = newProgress(10);
    progress.recordSent(index(10), 20, index(0));
    expect(progress.maybeBacktrack(index(9), index(4))).toBe(true);
    expect(progress.next).toBe(5);
    expect(progress.isPaused()).toBe(false);
  });

  it("backs up by at least one entry, but never to the match index", () => {
    const progress = newProgress(10);
    expect(progress.maybeBacktrack(index(9), index(20))).toBe(true);
    expect(progress.next).toBe(9);
    progress.maybeAdvance(index(3));
    expect(progress.maybeBacktrack(index(8), index(0))).toBe(true);
    expect(progress.next).toBe(4);
    expect(progress.maybeBacktrack(index(3), index(0))).toBe(false);
  });

  it("ignores a stale rejection", () => {
    const progress = newProgress(10);
    expect(progress.maybeBacktrack(index(7), index(2))).toBe(false);
    expect(progress.next).toBe(10);
  });
});

describe("a follower in replicate state", () => {
  it("is sent pipelined appends until the window is full", () => {
    const progress = newProgress(1);
    progress.becomeReplicate();
    progress.recordSent(index(1), 20, index(0));
    progress.recordSent(index(2), 20, index(0));
    expect(progress.next).toBe(3);
    expect(progress.isPaused()).toBe(true);
    expect(progress.maybeAdvance(index(1))).toBe(true);
    expect(progress.isPaused()).toBe(false);
    expect(progress.maybeAdvance(index(1))).toBe(false);
  });

  it("returns to probe state when it rejects an append past the match index", () => {
    const progress = newProgress(1);
    progress.becomeReplicate();
    progress.recordSent(index(4), 20, index(0));
    progress.maybeAdvance(index(2));
    expect(progress.maybeBacktrack(index(2), index(1))).toBe(false);
    expect(progress.state).toBe("replicate");
    expect(progress.maybeBacktrack(index(4), index(1))).toBe(true);
    expect(progress.state).toBe("probe");
    expect(progress.next).toBe(3);
    expect(progress.inflight.messages).toBe(0);
  });

  it("tracks the commit index sent to it, capped at the last entry sent", () => {
    const progress = newProgress(1);
    progress.becomeReplicate();
    progress.recordSent(index(2), 20, index(7));
    expect(progress.sentCommit).toBe(2);
    progress.recordSent(index(2), 0, index(1));
    expect(progress.sentCommit).toBe(2);
  });
});

describe("a follower in snapshot state", () => {
  it("is sent no appends", () => {
    const progress = newProgress(1);
    progress.becomeSnapshot({
      index: index(9),
      term: term(1),
      membership: emptyMembership,
      sizeBytes: 10,
      checksum: 0,
    });
    expect(progress.isPaused()).toBe(true);
    expect(progress.next).toBe(10);
    expect(progress.maybeBacktrack(index(9), index(0))).toBe(false);
    progress.becomeProbe();
    expect(progress.snapshot).toBeUndefined();
    expect(progress.next).toBe(1);
  });
});
