import { expect, onTestFinished, test, vi } from "vitest";
import { CommitNotices } from "../../../../src/node/transport/commit-notices.js";
import type { Message } from "../../../../src/raft/index.js";

type Append = Extract<Message, { kind: "append-request" }>;

function setUp() {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const sent: string[] = [];
  const notices = new CommitNotices({
    send: (messages) =>
      void sent.push(
        ...(messages as Append[]).map(({ to, leaderCommit }) => `${to}:${leaderCommit}`),
      ),
  });
  const append = (leaderCommit: number, entries: unknown[] = []) => {
    const messages = ["b", "c"].map((to) => ({
      kind: "append-request",
      to,
      leaderCommit,
      entries,
    }));
    notices.send(messages as unknown as Append[]);
    return sent.splice(0);
  };
  append(1, ["entry 2"]);
  return { notices, append, sent };
}

test("only the assignee is notified of a submission's commit immediately", () => {
  const { notices, append, sent } = setUp();
  notices.markDeferrable(2, ["b"]);
  expect(append(2)).toEqual(["b:2"]);
  vi.advanceTimersByTime(5);
  expect(sent).toEqual(["c:2"]);
});

test("the next entry replaces a deferred notice", () => {
  const { notices, append, sent } = setUp();
  notices.markDeferrable(2, []);
  expect([append(2), append(2, ["entry 3"])]).toEqual([[], ["b:2", "c:2"]]);
  vi.runAllTimers();
  expect(sent).toEqual([]);
});

test("a notice is not deferred if it covers an entry that was not marked as deferrable", () => {
  const { notices, append } = setUp();
  notices.markDeferrable(3, []);
  expect(append(3)).toEqual(["b:3", "c:3"]);
});

test("a probe that announces no new commit is not deferred", () => {
  expect(setUp().append(1)).toEqual(["b:1", "c:1"]);
});

test("a notice waits for the shortest delay of its entries", () => {
  const { notices, append, sent } = setUp();
  notices.markDeferrable(2, [], 20);
  notices.markDeferrable(3, [], 5);
  append(2);
  vi.advanceTimersByTime(10);
  expect(append(3)).toEqual([]);
  vi.advanceTimersByTime(5);
  expect(sent).toEqual(["b:3", "c:3"]);
});

test("a heartbeat replaces a deferred notice if it carries the same commit index", () => {
  const { notices, append, sent } = setUp();
  notices.markDeferrable(2, []);
  append(2);
  notices.send([
    { kind: "heartbeat", to: "b", commit: 2 },
    { kind: "heartbeat", to: "c", commit: 1 },
  ]);
  sent.length = 0;
  vi.runAllTimers();
  expect(sent).toEqual(["c:2"]);
});
